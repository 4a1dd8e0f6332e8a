// The part of the protocol that only a map uses.

import { percentEncode, toBinary } from "./bytes.js";
import { HeldRow } from "./content.js";
import { areWorthDigests, digest } from "./digests.js";
import { RefusedError } from "./request.js";
/** @import { Connection } from "./connection.js" */
/** @import { Content } from "./content.js" */
/** @import { Selections } from "./selection.js" */
/** @import { Syncs } from "./syncs.js" */
/** @import { Bytes, Message } from "./types.js" */

/** These statuses occur during a deployment, and say nothing about digests. */
const OUTAGE_STATUSES = [401, 408, 502, 503, 504];
/**
 * Each request with digests follows a plain one that has worked. If only those with digests fail, this many times in
 * a row, they are the cause. A failed preflight looks like an error of the network.
 */
const MOST_NETWORK_FAILURES = 2;
const MOST_OUTAGES = 5;
/** A transaction starts over with each connection. After this many attempts, a state replaces it, because that resumes. */
const MOST_CUTS = 2;

/** Adds the barrier, digests and column types to the requests of a map, and reads the server's responses to them. */
export class Resume {
  #content;
  /** @type {Uint8Array | undefined} */
  #salt;
  /** @type {Awaited<ReturnType<typeof digest>> | undefined} Kept until the state is complete. */
  #digests;
  /** @type {{ key: Bytes, value: Bytes }[][]} The pages of an unfinished state on this connection. */
  #pages = [];
  /** @type {HeldRow[] | undefined} The rows to offer after an unfinished state. The map does not show them. */
  #salvaged;
  #isWithinTransaction = false;
  /** The connections that have ended within the next transaction. */
  #cuts = 0;
  /** @type {string | undefined} A hub that is not older than the map. */
  #hub;
  /** @type {{ hub?: string } | undefined} The first `hello` of this connection. */
  #hello;
  /** The failed requests with digests. After a refusal, the next state comes whole. */
  #failures = { network: 0, outages: 0, isRefused: false };

  /**
   * @param {Content} content
   * @param {Syncs} syncs
   * @param {Selections} selections
   */
  constructor(content, syncs, selections) {
    this.#content = content;
    this.syncs = syncs;
    this.selections = selections;
  }

  /**
   * Computes the digests for the next request. The rows cannot change meanwhile, because no connection is open.
   * @param {boolean} areDigestsWanted
   * @param {AbortSignal} signal
   */
  async prepare(areDigestsWanted, signal) {
    this.#digests = undefined;
    if (areDigestsWanted && this.#canOffer()) {
      try {
        this.#salt ??= crypto.getRandomValues(new Uint8Array(16));
        this.#digests = await digest(this.#offered(), this.#salt, signal);
      } catch {
        signal.throwIfAborted();
        // Some runtimes, such as jsdom, lack a function that digests need.
        this.#failures.isRefused = true;
      }
    }
  }

  #canOffer() {
    return !this.#failures.isRefused && areWorthDigests(this.#offered());
  }

  /** Whether requests leave the bookmark out. */
  get wantsState() {
    return this.#cuts >= MOST_CUTS;
  }

  /**
   * Returns the parameters of the request that is about to be sent.
   * @param {boolean} isSuccessor
   * @param {boolean} mayWait
   * @param {number} calls The number of calls of `sync` that its token serves.
   */
  begin(isSuccessor, mayWait, calls) {
    const { hasState, typesTag } = this.#content;
    const parameters = [`_hub=${percentEncode(this.#hub ?? "")}`];
    if (this.syncs.send(this.#hub, isSuccessor || mayWait, calls)) {
      parameters.push("_sync=true");
    } else if (hasState) {
      parameters.push("_sync=moved");
    }
    /** @type {Connection["offer"]} */
    let offer;
    if (this.#digests) {
      offer = "digests";
      parameters.push(`_have=${this.#digests.text}`);
    } else if (isSuccessor || this.#canOffer()) {
      // A successor takes no state, and this spares it the barrier before one.
      offer = "ask";
      parameters.push("_have=ask");
    }
    if (typesTag !== undefined) {
      parameters.push(`_types=${percentEncode(typesTag)}`);
    }
    return { parameters, offer };
  }

  /** @param {Connection} connection Its response is a stream. */
  accept({ offer }) {
    if (offer === "digests") {
      this.forgetFailures();
    }
  }

  /**
   * Notes the failure of a connection. Returns whether it was a refusal of digests, which a plain request avoids.
   * @param {unknown} error
   * @param {Connection} connection
   */
  fallBack(error, { offer, hasStream }) {
    if (offer !== "digests" || hasStream) {
      return false;
    }
    const failures = this.#failures;
    if (error instanceof RefusedError) {
      failures.isRefused = !OUTAGE_STATUSES.includes(error.status) || ++failures.outages >= MOST_OUTAGES;
    } else {
      failures.isRefused = ++failures.network >= MOST_NETWORK_FAILURES;
    }
    return failures.isRefused;
  }

  /** @param {Message} message */
  read({ name, id, data }) {
    if (name === "hello") {
      const hello = JSON.parse(data);
      this.#content.setTypes(hello.types);
      // A server repeats its hello when the epoch changes.
      if (!this.#hello) {
        this.#hello = hello;
        this.syncs.greet(hello);
        // Without an id, this is no successor, so the map has not changed since before the barrier.
        this.#hub = hello.synced && !id ? hello.hub : this.#hub;
      }
    } else if (name === "types") {
      this.#content.setTypes(JSON.parse(data));
    } else if (name === "reset") {
      this.#isWithinTransaction = false;
      this.#salvage();
    } else if (name === "ready") {
      this.#digests = undefined;
      this.#pages = [];
      this.#cuts = 0;
      this.forgetFailures();
    }
  }

  /** Notes that the map's next update is from this connection. */
  reach() {
    this.#hub = this.#hello?.hub;
    this.#salvaged = undefined;
  }

  /** @param {{ key: Bytes, value: Bytes }[]} entries */
  addPage(entries) {
    this.#pages.push(entries);
  }

  /** @param {boolean} [hasMore] Whether the transaction has more parts. */
  addPart(hasMore = false) {
    this.#isWithinTransaction = hasMore;
    this.#cuts = hasMore ? this.#cuts : 0;
    if (hasMore) {
      this.syncs.awaitRest();
    }
  }

  /** Keeps the progress of a connection that has ended. */
  disconnect() {
    this.#hello = undefined;
    this.syncs.disconnect();
    this.#salvage();
    this.#cuts += Number(this.#isWithinTransaction);
    this.#isWithinTransaction = false;
  }

  /** Pages come in the order of their keys, so they replace the offered rows up to the last key. */
  #salvage() {
    const arrived = this.#pages.splice(0).flat().map(({ key, value }) => new HeldRow(key, value, undefined));
    if (arrived.length > 0) {
      const last = toBinary(arrived[arrived.length - 1].key);
      this.#salvaged = arrived.concat([...this.#offered()].filter(({ key }) => toBinary(key) > last));
      // A state that was to come whole may never fit into one connection.
      if (!this.#digests) {
        this.forgetFailures();
      }
    }
  }

  #offered() {
    return this.#salvaged ?? this.#content.rows.values();
  }

  /**
   * Returns the rows of the runs that the server has named.
   * @param {{ first: number, last: number }} named
   */
  keep({ first, last }) {
    const runs = this.#digests?.runs;
    if (!runs?.[first] || !runs[last] || first > last) {
      this.#failures.isRefused = true;
      throw new Error("the server refers to rows that the map has not offered");
    }
    return runs.slice(first, last + 1).flat();
  }

  forgetFailures() {
    this.#failures = { network: 0, outages: 0, isRefused: false };
  }
}
