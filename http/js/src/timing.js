// What the earlier requests tell about the link. All times are in milliseconds.

/** The longest silence before `hello`. It grows slowly, because dead sockets are commoner than slow links. */
const HELLO_TIMEOUT = { first: 10_000, step: 2000, last: 30_000 };
/** A new connection takes a round trip each for TCP, TLS, a preflight and the request. */
const ROUND_TRIPS = 4;
const RESPONSE_MARGIN = 250;

export class Timing {
  /** The requests in a row that got no `hello` in time. */
  #timeouts = 0;
  #shortestRoundTrip = Infinity;

  get helloTimeout() {
    return Math.min(HELLO_TIMEOUT.first + this.#timeouts * HELLO_TIMEOUT.step, HELLO_TIMEOUT.last);
  }

  /** The time within which a request gets its response, unless the browser holds it back. */
  get responseTime() {
    return ROUND_TRIPS * this.#shortestRoundTrip + RESPONSE_MARGIN;
  }

  /** @param {number} roundTrip */
  noteResponse(roundTrip) {
    this.#shortestRoundTrip = Math.min(this.#shortestRoundTrip, roundTrip);
    this.#timeouts = roundTrip > HELLO_TIMEOUT.first ? this.#timeouts : 0;
  }

  noteTimeout() {
    this.#timeouts++;
  }
}
