// The pending calls of `LiveMap.sync`.

import { revisionOf } from "./updates.js";

/** `setTimeout` fires at once for a longer delay. */
const LONGEST_TIMER = 2 ** 31 - 1;

/**
 * @typedef {object} Call
 * @property {number} number Its place among all calls, from 1.
 * @property {"unsent" | "sent" | "confirmed"} stage
 * @property {(error?: unknown) => void} settle
 */

/**
 * The pending calls of `sync`. Only a request whose token was asked for after a call can confirm it.
 *
 * It fires `call` for each new call, and `settle` when a call ends or the connection has caught up.
 */
export class Syncs extends EventTarget {
  /** The number of calls so far. */
  count = 0;
  /** @type {Set<Call>} */
  #calls = new Set();
  /** @type {string | undefined} The hub that has the commits of the confirmed calls. */
  #hub;
  /** @type {bigint | undefined} A revision of this connection that includes them. */
  #target;
  #asksForBarrier = false;
  #hasCaughtUp = false;
  /** @type {unknown} */
  #closeReason;
  #beforeResolve;

  /** @param {() => void} beforeResolve */
  constructor(beforeResolve) {
    super();
    this.#beforeResolve = beforeResolve;
  }

  get hasUnsent() {
    return this.#callsIn("unsent").length > 0;
  }

  get isPending() {
    return this.#calls.size > 0;
  }

  /** A connection first delivers its state or backlog and serves its own calls, so that new calls starve nothing. */
  get needsRequest() {
    return this.#hasCaughtUp && this.isPending && this.#callsIn("confirmed").length === 0;
  }

  /** @param {number} last */
  hasCallUpTo(last) {
    return [...this.#calls].some(({ number }) => number <= last);
  }

  /**
   * @param {number} timeout
   * @returns {Promise<void>}
   */
  add(timeout) {
    if (this.#closeReason !== undefined) {
      return Promise.reject(this.#closeReason);
    }
    return new Promise((resolve, reject) => {
      const expire = () => settle(new DOMException(`cannot sync: the map has not caught up within ${timeout} ms`, "TimeoutError"));
      const timer = setTimeout(expire, Math.min(timeout, LONGEST_TIMER));
      const settle = (/** @type {unknown} */ error) => {
        clearTimeout(timer);
        this.#calls.delete(call);
        if (error === undefined) {
          resolve();
        } else {
          reject(error);
        }
        this.dispatchEvent(new Event("settle"));
      };
      /** @type {Call} */
      const call = { number: ++this.count, stage: "unsent", settle };
      this.#calls.add(call);
      this.dispatchEvent(new Event("call"));
    });
  }

  /**
   * Assigns calls to the request that is about to be sent, and returns whether it needs a barrier for them.
   * @param {string | undefined} hub The hub that the request names. Any other one waits for a barrier anyway.
   * @param {boolean} mayWait
   * @param {number} calls The number of calls that its token serves.
   */
  send(hub, mayWait, calls) {
    const isSameHub = hub && hub === this.#hub;
    for (const call of this.#calls) {
      if (call.number > calls) {
        // An earlier request may have had a newer token, which the server has refused.
        call.stage = "unsent";
      } else if (call.stage !== "confirmed" || !isSameHub) {
        call.stage = "sent";
      }
    }
    this.#asksForBarrier = mayWait && this.#callsIn("sent").length > 0 && this.#callsIn("confirmed").length === 0;
    return this.#asksForBarrier;
  }

  /** @param {{ synced?: boolean, cannot_sync?: string, hub?: string, revision?: string }} hello The first of a response. */
  greet({ synced, cannot_sync: reason, hub, revision = "0" }) {
    if (synced === true) {
      this.#move("sent", "confirmed");
    } else if (hub !== this.#hub) {
      this.#move("confirmed", "unsent");
    }
    this.#hub = hub;
    this.#target = BigInt(revision);
    if (this.#asksForBarrier) {
      this.#callsIn("sent").forEach(({ settle }) => settle(new Error(`cannot sync: ${reason}`)));
    }
  }

  /** @param {string} bookmark The map's position, once it has the state or the backlog of this connection. */
  reach(bookmark) {
    if (this.#target !== undefined && revisionOf(bookmark) >= this.#target) {
      this.#target = undefined;
      const confirmed = this.#callsIn("confirmed");
      if (confirmed.length > 0) {
        this.#beforeResolve();
        confirmed.forEach(({ settle }) => settle());
      }
    }
    if (!this.#hasCaughtUp) {
      this.#hasCaughtUp = true;
      this.dispatchEvent(new Event("settle"));
    }
  }

  /** Notes that a transaction arrives in parts. A new request would start it over. */
  awaitRest() {
    this.#hasCaughtUp = false;
  }

  disconnect() {
    this.#target = undefined;
    this.#hasCaughtUp = false;
  }

  /** @param {unknown} reason */
  close(reason) {
    this.#closeReason = reason;
    this.#calls.forEach(({ settle }) => settle(reason));
  }

  /** @param {Call["stage"]} stage */
  #callsIn(stage) {
    return [...this.#calls].filter((call) => call.stage === stage);
  }

  /** @type {(from: Call["stage"], to: Call["stage"]) => void} */
  #move(from, to) {
    for (const call of this.#callsIn(from)) {
      call.stage = to;
    }
  }
}
