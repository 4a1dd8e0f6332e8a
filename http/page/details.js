// The details of the chosen key. The table has only the start of a long value, so they load up to 64 kB of it.

import { showRow } from "./columns.js";
import { events } from "./stream.js";
import { element, show } from "./text.js";

// The least time between two loads of a value that keeps changing, and the wait after a failure, in milliseconds.
const PAUSE = 500;
const RETRY = 3000;

/** @typedef {import("./table.js").Entry & { cuts?: [place: number, length: number][] }} Entry Only a loaded entry has `cuts`. */

/** @param {Entry} entry */
const isWhole = ({ value, length, omitted }) => omitted === undefined && value.length === length;

/**
 * Says what is missing of a value. In a row, each column that is cut has its own note.
 * @param {Entry} entry
 */
function missing(entry) {
  if (isWhole(entry)) {
    return "";
  }
  return entry.cuts ? "; values are cut after 64 kB" : ", of which only a part is loaded yet";
}

/** @param {number} time */
const sleep = (time) => new Promise((resolve) => setTimeout(resolve, time));

/**
 * Loads the details of a key. Returns `undefined` if the key is gone, or if the server does not send it, and `null` if it refuses the login.
 * @param {string} key
 * @param {AbortSignal} signal
 * @returns {Promise<Entry | undefined | null>}
 */
async function load(key, signal) {
  try {
    for await (const { name, data } of events({ key }, "", signal)) {
      if (name === "value" && data) {
        const [, value, length, revision, lease, cuts = []] = data;
        return { value, length, revision, lease, cuts, changed: 0 };
      }
    }
  } catch (error) {
    // The header tells what is wrong with the connection.
    if (error instanceof DOMException && error.name === "NotAllowedError") {
      return null;
    }
  }
  return undefined;
}

export class Details {
  /** @type {string | null} */
  #key = null;
  /** @type {Entry | undefined} What the table has of the key. */
  #entry;
  #hasRows = false;
  /** @type {AbortController | null} Set while the value is being loaded. */
  #loading = null;
  #showsLoaded = false;

  /**
   * Shows a key, or closes the details.
   * @param {string | null} key
   * @param {Entry | undefined} entry Missing if the key is deleted.
   * @param {boolean} hasRows Whether the value is a row of an SQL table.
   */
  show(key, entry, hasRows) {
    if (key === this.#key && entry === this.#entry) {
      return;
    }
    const needsLoad = entry !== undefined && !isWhole(entry);
    if (key !== this.#key || !needsLoad) {
      this.#loading?.abort();
      this.#loading = null;
      this.#showsLoaded = false;
    }
    [this.#key, this.#entry, this.#hasRows] = [key, entry, hasRows];
    element("detail").hidden = key === null;
    if (key === null) {
      return;
    }
    show(element("detail-key"), key);
    // A loaded value stays, with its own revision, until the next one has arrived. Otherwise it would flicker.
    if (!this.#showsLoaded) {
      this.#draw(entry);
    }
    if (needsLoad && !this.#loading) {
      this.#loading = new AbortController();
      this.#follow(key, this.#loading.signal);
    }
  }

  /**
   * Loads the value, one request at a time, until it is as new as the table's entry.
   * @param {string} key
   * @param {AbortSignal} signal
   */
  async #follow(key, signal) {
    while (!signal.aborted) {
      const wanted = this.#entry;
      const loaded = await load(key, signal);
      // Another attempt with a refused login would count as a guess. `#loading` stays set, so that no change of this key starts one.
      if (signal.aborted || loaded === null) {
        return;
      }
      try {
        this.#draw(loaded ?? this.#entry);
        this.#showsLoaded = loaded !== undefined;
      } catch (error) {
        // The previous value must not stay as if it were current.
        reportError(error);
        this.#showsLoaded = false;
        this.#draw(this.#entry);
      }
      await sleep(loaded ? PAUSE : RETRY);
      if (loaded && wanted === this.#entry && !signal.aborted) {
        this.#loading = null;
        return;
      }
    }
  }

  /** @param {Entry | undefined} entry */
  #draw(entry) {
    (this.#hasRows ? showRow : show)(element("detail-value"), entry?.value ?? "", entry?.cuts ?? []);
    element("detail-length").textContent = entry ? `${entry.length.toLocaleString("en")} bytes${missing(entry)}` : "the key is deleted";
    element("detail-revision").textContent = `${entry?.revision ?? ""}`;
    element("detail-lease").textContent = entry?.lease || "none";
  }
}
