// One request of a watch, and the messages of its response.

import { percentEncode } from "./bytes.js";
import { request } from "./request.js";
import { checkTables } from "./selection.js";
import { messages } from "./sse.js";
import { StreamClock } from "./status.js";
import { startTimer, unlessAborted } from "./wait.js";
/** @import { Session } from "./session.js" */
/** @import { State } from "./states.js" */
/** @import { Credential } from "./tokens.js" */
/** @import { Message, Selector } from "./types.js" */

export class Connection {
  #closer = new AbortController();
  signal = this.#closer.signal;
  /** @type {State | undefined} Why the module itself has closed it. */
  interruption;
  /** @type {"ask" | "digests" | undefined} What the request says about the map's rows. */
  offer;
  /** @type {Credential | undefined} Set once the request is sent. */
  credential;
  /** @type {string | undefined} The starts of the windows in the request. */
  window;
  hasStream = false;
  clock = new StreamClock();
  /** @type {Promise<Message>} The first message, once the request is sent. */
  greeting = new Promise(() => {});
  #session;
  /** @type {ReturnType<typeof messages> | undefined} */
  #messages;
  /** @type {number | undefined} */
  #heartbeat;
  /** @type {Selector[]} The selectors whose tables `hello` must list. */
  #unchecked = [];

  /** @param {Session} session */
  constructor(session) {
    this.#session = session;
    this.selection = session.selections.wanted();
  }

  get isOpen() {
    return this.credential !== undefined;
  }

  /**
   * Sends the request. Failures reject `greeting`.
   * @param {Credential} credential
   */
  open(credential) {
    this.credential = credential;
    // `select` does not interrupt the wait for a token.
    this.selection = this.#session.selections.wanted();
    this.greeting = this.#request(credential).then(() => this.next());
  }

  /** @param {Credential} credential */
  async #request({ token, calls }) {
    const session = this.#session;
    const { endpoint, options, resume, tokens } = session;
    const { keys, rows, after, window } = this.selection;
    const { parameters = [], offer } = resume?.begin(this === session.successor, session.mayWait, calls) ?? {};
    this.offer = offer;
    this.window = window;
    if (after && offer !== "digests" && !resume?.wantsState) {
      parameters.push(`after=${percentEncode(after)}`);
    }
    if (window) {
      parameters.push(`window=${percentEncode(window)}`);
    }
    this.#unchecked = session.selections.withNewTables(this.selection);
    if (this.#unchecked.length > 0) {
      parameters.push("_keys=true");
    }
    const encoded = {
      // Login libraries also return no token when they fail, which must not turn a user into a visitor.
      inUrl: !token && tokens.hasLoggedIn ? [...rows, "_visitor=false"] : rows,
      parameters: [...keys, `state=${options.state === true}`, `prev=${options.prev === true}`, ...parameters].join("&"),
      isSecret: offer === "digests",
    };
    this.clock = new StreamClock(session.state === "clock");
    const sent = performance.now();
    const reader = await this.#inTime(request(endpoint, { ...options, token, signal: this.signal }, encoded));
    session.timing.noteResponse(performance.now() - sent);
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
      const { heartbeat, visitor, keys } = JSON.parse(message.data);
      if (visitor && this.credential?.token) {
        throw new Error("the token has not reached the server: does a proxy or a redirect drop the header Authorization?");
      }
      // A visitor learns only the public tables, and may select private ones before her login.
      if (!visitor) {
        checkTables(this.#unchecked, keys);
        this.#session.selections.noteTables(this.selection);
      }
      this.#heartbeat = heartbeat;
    }
    return message;
  }

  /** @param {State} [interruption] */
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
    const timeout = this.#heartbeat ? 2 * this.#heartbeat : this.#session.timing.helloTimeout;
    const cancel = startTimer(timeout, (hasWoken) => this.#expire(hasWoken));
    return unlessAborted(promise, this.signal).finally(cancel);
  }

  /** @param {boolean} hasWoken */
  #expire(hasWoken) {
    if (hasWoken) {
      this.close("wake");
    } else if (this.#heartbeat) {
      this.#closer.abort(new Error("the server has missed two heartbeats"));
    } else {
      this.#session.timing.noteTimeout();
      this.#closer.abort(new Error("the server sends nothing: does a proxy buffer the response?"));
    }
  }
}
