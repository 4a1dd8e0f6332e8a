// The assembly of whole states and transactions from events.

import { fromBase64 } from "./bytes.js";
/** @import { Resume } from "./resume.js" */
/** @import { Selection } from "./selection.js" */
/** @import { Message, Update } from "./types.js" */

/** @param {string} bookmark */
export const revisionOf = (bookmark) => BigInt(bookmark.split("-")[1] ?? 0);

/** @param {string} bookmark */
export const epochOf = (bookmark) => bookmark.split("-")[0];

/** @type {(message: Message) => string | undefined} */
export const endReason = ({ name, data }) => (name === "end" ? JSON.parse(data).reason : undefined);

/**
 * Returns a function that joins messages to updates.
 *
 * A reset waits for the bookmark that follows it. A consumer that reloads its data then misses nothing, even if the
 * connection ends in between.
 * @param {Selection} selection
 * @param {Resume | undefined} resume With it, a state has the map's own rows in place of the entries that were not sent again.
 * @param {boolean} hasState
 * @returns {(message: Message) => Update | undefined}
 */
export function assembler(selection, resume, hasState) {
  /** @type {any[]} */
  let parts = [];
  let reason = selection.missed;
  const take = () => parts.splice(0).flat();
  return ({ name, id: bookmark, data }) => {
    switch (name) {
      case "reset":
        [parts, reason] = [[], JSON.parse(data).reason];
        return undefined;
      case "state":
        parts.push(JSON.parse(data).entries.map(decodeChange));
        resume?.addPage(parts.at(-1));
        return undefined;
      case "keep":
        parts.push(resume?.keep(JSON.parse(data)) ?? []);
        resume?.addPage(parts.at(-1));
        return undefined;
      case "ready":
        reason = undefined;
        return bookmark ? { type: "state", bookmark, revision: JSON.parse(data).revision, entries: take() } : undefined;
      case "changes": {
        const { revision, changes, more } = JSON.parse(data);
        parts.push(changes.map(decodeChange));
        resume?.addPart(more);
        return bookmark && !more ? { type: "changes", bookmark, revision, changes: take() } : undefined;
      }
      case "lagged": {
        // A lag without an id heals: the next transaction has the net effect, which is enough for a state.
        const at = hasState ? undefined : (bookmark ?? selection.after);
        return at ? { type: "reset", bookmark: at, reason: "lagged" } : undefined;
      }
      case "hello":
      case "progress": {
        if (!bookmark) {
          return undefined;
        }
        const missed = reason;
        reason = undefined;
        return missed ? { type: "reset", bookmark, reason: missed } : { type: "progress", bookmark };
      }
      default:
        return undefined;
    }
  };
}

/** @type {(change: any) => any} */
function decodeChange(change) {
  for (const field of ["key", "value", "prev"]) {
    if (`${field}64` in change) {
      change[field] = fromBase64(change[`${field}64`]);
      delete change[`${field}64`];
    }
  }
  return change;
}
