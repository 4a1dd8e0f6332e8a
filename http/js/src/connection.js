// One request of a watch, and the messages of its response.

import { percentEncode } from "./bytes.js";
import { request } from "./request.js";
import { messages } from "./sse.js";
import { StreamClock } from "./status.js";
import { startTimer, unlessAborted } from "./wait.js";
/** @import { Session } from "./session.js" */
/** @import { Credential } from "./tokens.js" */
/** @import { Message } from "./types.js" */

/** The longest silence before `hello`, in milliseconds. It grows slowly, because dead sockets are commoner than slow links. */
const HELLO_TIMEOUT = { first: 10_000, step: 2000, last: 30_000 };

export class Connection {
  #closer = new AbortController();
  signal = this.#closer.signal;
  /** @type {Session["end"]} Why the module itself has closed it. */
  interruption;
  /** @type {"ask" | "digests" | undefined} What the request says about the map's rows. */
  offer;
  /** @type {Credential | undefined} Set once the request is sent. */
  credential;
  hasStream = false;
  clock = new StreamClock();
  /** @type {Promise<Message>} The first message, once the request is sent. */
  greeting = new Promise(() => {});
  #session;
  /** @type {ReturnType<typeof messages> | undefined} */
  #messages;
  /** @type {number | undefined} */
  #heartbeat;

  /** @param {Session} session */
  constructor(session) {
    this.#session = session;
  }

  /**
   * Sends the request. Failures reject `greeting`.
   * @param {Credential} credential
   */
  open(credential) {
    this.credential = credential;
    this.greeting = this.#request(credential).then(() => this.next());
  }

  /** @param {Credential} credential */
  async #request({ token, calls }) {
    const session = this.#session;
    const { endpoint, options, query, rows, after, resume } = session;
    const { parameters = [], offer } = resume?.begin(this === session.successor, session.mayWait, calls) ?? {};
    this.offer = offer;
    if (after && offer !== "digests" && !resume?.wantsState) {
      parameters.push(`after=${percentEncode(after)}`);
    }
    const encoded = { rows, parameters: [query, ...parameters].join("&"), isSecret: offer === "digests" };
    this.clock = new StreamClock(session.end === "clock");
    const sent = performance.now();
    const reader = await this.#inTime(request(endpoint, { ...options, token, signal: this.signal }, encoded));
    const roundTrip = performance.now() - sent;
    session.roundTrip = Math.min(session.roundTrip, roundTrip);
    session.timeouts = roundTrip > HELLO_TIMEOUT.first ? session.timeouts : 0;
    this.hasStream = true;
    resume?.accept(this);
    this.#messages = messages(() => this.#inTime(reader.read()));
  }

  async next() {
    const message = (await this.#messages?.next())?.value;
    if (!message) {
      throw new Error("the connection was closed");
    }
    if (message.name === "hello") {
      this.#heartbeat = JSON.parse(message.data).heartbeat;
    }
    return message;
  }

  /** @param {Session["end"]} [interruption] */
  close(interruption) {
    if (!this.signal.aborted) {
      this.interruption = interruption;
      this.#closer.abort();
    }
  }

  /**
   * @template T
   * @param {Promise<T>} promise
   */
  #inTime(promise) {
    const beforeHello = Math.min(HELLO_TIMEOUT.first + this.#session.timeouts * HELLO_TIMEOUT.step, HELLO_TIMEOUT.last);
    const cancel = startTimer(this.#heartbeat ? 2 * this.#heartbeat : beforeHello, (hasWoken) => this.#expire(hasWoken));
    return unlessAborted(promise, this.signal).finally(cancel);
  }

  /** @param {boolean} hasWoken */
  #expire(hasWoken) {
    if (hasWoken) {
      this.close("wake");
    } else if (this.#heartbeat) {
      this.#closer.abort(new Error("the server has missed two heartbeats"));
    } else {
      this.#session.timeouts++;
      this.#closer.abort(new Error("the server sends nothing: does a proxy buffer the response?"));
    }
  }
}
