// What the earlier requests tell about limits on connections and streams.

import { RefusedError } from "./request.js";
/** @import { Connection } from "./connection.js" */

/** A server may still count a closed stream for this many milliseconds. */
const GRACE = 5000;

export class Room {
  /** The successors in a row that found no spare connection or stream. */
  #misses = 0;
  #graceEnd = 0;

  /** Whether a successor should try beside the running connection. After misses, only the second, fourth and so on do. */
  get isWorthTrying() {
    return Number.isInteger(Math.log2(this.#misses + 1));
  }

  noteMiss() {
    this.#misses++;
  }

  forgetMisses() {
    this.#misses = 0;
  }

  /** Whether the server may still count the stream that the map has closed. */
  get hasGrace() {
    return performance.now() < this.#graceEnd;
  }

  startGrace() {
    this.#graceEnd = performance.now() + GRACE;
  }

  endGrace() {
    this.#graceEnd = 0;
  }
}

/**
 * Whether a request may have met a limit on streams. A proxy enforces one with status 503, or by dropping connections.
 * @type {(error: unknown, connection: Connection) => boolean}
 */
export function findsNoRoom(error, { hasStream, signal }) {
  if (error instanceof RefusedError) {
    return error.status === 429 || error.code === "busy" || (error.status === 503 && !error.code);
  }
  return !hasStream && !signal.aborted;
}
