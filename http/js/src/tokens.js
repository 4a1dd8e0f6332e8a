// The token of each request.

import { startTimer, unlessAborted } from "./wait.js";
/** @import { Syncs } from "./syncs.js" */
/** @import { Options, Token } from "./types.js" */

/**
 * @typedef {object} Credential
 * @property {Token} token
 * @property {number} calls How many calls of `sync` came before the token was asked for. A later one may need newer claims.
 */

/** @typedef {{ resolve?: (credential: Credential) => void, prefetchDue?: number }} Round Shared by all calls since the last token. */

/** Providers limit refreshes. After this many in vain, the token function gets `refused` only once per pause. */
const PROMPT_REFRESHES = 3;
const REFRESH_PAUSE = 60_000;
/** A call that takes longer is reported, in milliseconds. It may take as long as a user's login, so it never expires. */
const TOKEN_OVERDUE = 5000;

export class Tokens {
  #isRefused = false;
  #options;
  #syncs;
  /** @type {Credential} */
  #last = { token: undefined, calls: 0 };
  /** @type {Credential | undefined} The last one with a token that has opened a stream. */
  #accepted;
  /** The calls with `refused` since the last `hello`. */
  #refreshes = 0;
  #refreshedAt = 0;
  /** @type {Round} */
  #round = {};

  /**
   * @param {Options} options
   * @param {Syncs} [syncs] Its event `call` repeats a call that is overdue.
   */
  constructor(options, syncs) {
    this.#options = options;
    this.#syncs = syncs;
  }

  get last() {
    return this.#last;
  }

  get canChange() {
    return typeof this.#options.token === "function";
  }

  get hasLoggedIn() {
    return this.#accepted !== undefined;
  }

  /** Whether the server has refused the last token. */
  get isRefused() {
    return this.#isRefused;
  }

  refuse() {
    this.#isRefused = true;
  }

  /** @param {Credential | undefined} credential The server has accepted it. */
  accept(credential) {
    this.#accepted = credential?.token ? credential : this.#accepted;
    this.#refreshes = 0;
  }

  /** Asks for a token that nobody waits for yet. It becomes the last one, and a failure changes nothing. */
  async prefetch() {
    const round = this.#round;
    if (performance.now() < (round.prefetchDue ?? 0)) {
      return;
    }
    round.prefetchDue = performance.now() + TOKEN_OVERDUE;
    const credential = await this.#call().catch(() => undefined);
    round.prefetchDue = 0;
    this.#receive(credential, round);
  }

  /**
   * Keeps the first token of a round, also if nobody waits for it. Connections may end faster than tokens arrive.
   * @param {Credential | undefined} credential
   * @param {Round} round
   */
  #receive(credential, round) {
    if (credential && round === this.#round) {
      this.#last = credential;
      this.#round = {};
      round.resolve?.(credential);
    }
  }

  /**
   * Waits for a token, and throws if the function does.
   * @param {AbortSignal} signal
   * @param {(error: Error) => void} [onOverdue] Without it, the wait ends with that error.
   */
  async next(signal, onOverdue) {
    const round = this.#round;
    /** @type {(() => void)[]} */
    const repeats = [];
    const cancelRepeats = () => repeats.splice(0).forEach((cancel) => cancel());
    let overdue;
    /** @type {Promise<Credential>} */
    const result = new Promise((resolve, reject) => {
      round.resolve = resolve;
      const call = () => {
        cancelRepeats();
        // A provider may serve one call at a time, so `sync` repeats only a call that is overdue.
        repeats.push(startTimer(Infinity, call), startTimer(Infinity, call, { call: this.#syncs }, TOKEN_OVERDUE));
        this.#call().then((credential) => this.#receive(credential, round), reject);
      };
      const report = () => (onOverdue ?? reject)(new Error("the token function has not returned for 5 seconds: does it wait for a login?"));
      overdue = setTimeout(report, TOKEN_OVERDUE);
      call();
    });
    try {
      await unlessAborted(result, signal);
    } finally {
      clearTimeout(overdue);
      cancelRepeats();
    }
    this.#isRefused = false;
    return this.#last;
  }

  /**
   * Like `next`, for a request that replaces a working connection. If the function fails, an earlier token keeps the map live.
   * It serves no later call of `sync`.
   * @param {AbortSignal} signal
   * @param {(error: Error) => void} [onOverdue]
   */
  async renew(signal, onOverdue) {
    try {
      return await this.next(signal, onOverdue);
    } catch {
      signal.throwIfAborted();
      this.#last = ((this.#isRefused || !this.#last.token) && this.#accepted) || this.#last;
      return this.#last;
    }
  }

  async #call() {
    const mayRefresh = this.#refreshes < PROMPT_REFRESHES || performance.now() - this.#refreshedAt >= REFRESH_PAUSE;
    const refused = Boolean(this.#isRefused && this.#last.token && mayRefresh);
    if (refused) {
      this.#refreshes++;
      this.#refreshedAt = performance.now();
    }
    const options = this.#options;
    const calls = this.#syncs?.count ?? 0;
    const token = typeof options.token === "function" ? await options.token({ refused }) : options.token;
    return { token, calls };
  }
}
