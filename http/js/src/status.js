// The status of a watch, and the age of its content.

import { revisionOf } from "./updates.js";
import { CLOCK_CHECK } from "./wait.js";
/** @import { Freshness, Message, Options, Status } from "./types.js" */

/** The share by which the clocks of server and client may drift apart. */
const DRIFT = 1 / 5000;
const ROUND_TRIPS_PER_RENEWAL = 20;

/** Reports the status of a watch, and turns "live" into "stale" while its last proof has expired. */
export class StatusReporter {
  #options;
  /** Whether the server says "live", and whether the caller was told otherwise. */
  #isLive = false;
  #isExpired = false;
  /** @type {Freshness | undefined} */
  #freshness;
  /** @type {{ freshness: Freshness, revision: bigint } | undefined} The proof of `hello`, until its revision arrives. */
  #awaited;
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  #timer;

  /** @param {Options} options */
  constructor(options) {
    this.#options = options;
  }

  /**
   * @param {Status} status
   * @param {unknown} [error]
   */
  report(status, error) {
    this.#isLive = status === "live";
    this.#schedule();
    this.#options.onStatus?.(this.#isExpired ? "stale" : status, error);
  }

  /**
   * Takes the proof of an event, if it has one.
   * @param {Message} message
   * @param {StreamClock} clock
   */
  read({ name, id, data }, clock) {
    if (name !== "hello" && name !== "status" && name !== "progress") {
      return;
    }
    const { fresh, revision, stale } = JSON.parse(data);
    if (fresh?.age === undefined) {
      clock.isBehind = Boolean(fresh);
      if (!fresh && (name === "hello" || (name === "status" ? !stale : id))) {
        this.#credit(undefined);
      }
    } else if (name === "hello") {
      if (!this.#options.state && !id && !this.#isLive) {
        // A reset follows, so the last proof says nothing about the new start.
        this.#credit(undefined);
      }
      this.#awaited = { freshness: clock.freshness(fresh), revision: BigInt(revision) };
    } else {
      this.#credit(clock.freshness(fresh));
    }
  }

  /** @param {string} bookmark The position of the next update. */
  reach(bookmark) {
    if (this.#awaited && revisionOf(bookmark) >= this.#awaited.revision) {
      this.#credit(this.#awaited.freshness);
    }
  }

  get isExpired() {
    return this.#isExpired;
  }

  /** On a link with a long delay, a new request doubles the age for a moment. That must not end "live". */
  get canPause() {
    return this.#isExpired || !this.#freshness || this.#freshness.age < this.#freshness.staleAfter / 2;
  }

  stop() {
    this.#isLive = false;
    this.#schedule();
  }

  /** @param {Freshness | undefined} freshness */
  #credit(freshness) {
    this.#freshness = freshness;
    this.#awaited = undefined;
    this.#options.onFreshness?.(freshness);
    this.#check();
  }

  #check() {
    const wasExpired = this.#isExpired;
    this.#schedule();
    if (this.#isExpired !== wasExpired && !this.#options.signal?.aborted) {
      this.#options.onStatus?.(this.#isExpired ? "stale" : "live");
    }
  }

  /** Compares the age now, and again when it may have expired. */
  #schedule() {
    clearTimeout(this.#timer);
    const freshness = this.#freshness ?? this.#awaited?.freshness;
    const left = this.#isLive && freshness ? freshness.staleAfter - freshness.age : Infinity;
    this.#isExpired = left < 0;
    if (left >= 0 && left < Infinity && !this.#options.signal?.aborted) {
      this.#timer = setTimeout(() => this.#check(), Math.min(left + 1, CLOCK_CHECK));
    }
  }
}

/** The server's times count from the arrival of the request. Counted from before it was sent, no proof looks too young. */
export class StreamClock {
  #sent = performance.now();
  #sentWall = Date.now();
  #tolerance = Infinity;
  /** @type {number | undefined} */
  #roundTrip;
  #isRenewal;
  /** Whether the last proof is stale by any clock. A backlog may then follow, which the server might not send again. */
  isBehind = false;

  /** @param {boolean} [isRenewal] A link that is always slow must not cause one request after the other. */
  constructor(isRenewal) {
    this.#isRenewal = isRenewal;
  }

  /**
   * @param {{ time: number, age: number, stale_after: number }} proof
   * @returns {Freshness}
   */
  freshness({ time, age, stale_after: staleAfter }) {
    // Only the wall clock counts a suspend.
    const elapsed = () => Math.max(performance.now() - this.#sent, Date.now() - this.#sentWall);
    const noted = Math.min(time * (1 - DRIFT), elapsed()) - age;
    this.#roundTrip ??= elapsed() - time;
    this.isBehind = performance.now() - this.#sent - time * (1 + DRIFT) - this.#roundTrip + age > staleAfter;
    this.#tolerance = Math.max(staleAfter / 10, CLOCK_CHECK);
    return {
      staleAfter,
      get age() {
        return elapsed() - noted;
      },
    };
  }

  /** Whether the error has grown so large that a new request should set the clock again. */
  get isImprecise() {
    const elapsed = performance.now() - this.#sent;
    const jump = Date.now() - this.#sentWall - elapsed;
    const roundTrip = this.#roundTrip ?? 0;
    const isTooSoon = this.#isRenewal && elapsed < roundTrip * ROUND_TRIPS_PER_RENEWAL;
    return Math.max(isTooSoon ? 0 : roundTrip, elapsed * DRIFT, jump) > this.#tolerance;
  }
}
