// The assembly of whole states and transactions from events.

import { fromBase64 } from "./bytes.js";
/** @import { Session } from "./session.js" */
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
 * @param {Session} session
 * @param {boolean} hasState
 * @returns {(message: Message) => Update | undefined}
 */
export function assembler(session, hasState) {
  /** @type {any[]} */
  let parts = [];
  let reason = session.missed;
  const take = () => parts.splice(0).flat();
  return ({ name, id: bookmark, data }) => {
    switch (name) {
      case "reset":
        [parts, reason] = [[], JSON.parse(data).reason];
        return undefined;
      case "state":
        parts.push(JSON.parse(data).entries.map(decodeChange));
        session.resume?.addPage(parts.at(-1));
        return undefined;
      case "keep":
        parts.push(session.resume?.keep(JSON.parse(data)) ?? []);
        session.resume?.addPage(parts.at(-1));
        return undefined;
      case "ready": {
        reason = undefined;
        if (!bookmark) {
          return undefined;
        }
        const { revision } = JSON.parse(data);
        const entries = take();
        for (const entry of entries) {
          // The earlier revision of a kept row may belong to another instance.
          entry.revision ??= revision;
        }
        return { type: "state", bookmark, revision, entries };
      }
      case "changes": {
        const { revision, changes, more } = JSON.parse(data);
        parts.push(changes.map(decodeChange));
        session.resume?.addPart(more);
        return bookmark && !more ? { type: "changes", bookmark, revision, changes: take() } : undefined;
      }
      case "lagged": {
        // A lag without an id heals: the next transaction has the net effect, which is enough for a state.
        const at = hasState ? undefined : (bookmark ?? session.after);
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
