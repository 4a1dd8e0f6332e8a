// The calls of the token function, and the tokens that they have returned.
//
// Terms:
// - The *token function* is the page's option `token`. It usually asks a login service, the *provider*.
// - A *visitor* is a user for whom the function returns no token. She gets the public rows.
// - A *credential* is a token, with the number of calls of `sync` and `select` that came before the map asked for it. The token *serves*
//   only those calls, because a later call may need newer claims.
// - A token is *accepted* when its request gets a `hello`, and *refused* when its request gets status 401.
// - A *refresh* is a call of the function with `refused: true`, which tells it to skip its cache.
// - A *fallback* is an earlier token that a request sends because the function has failed.
// - A call of the function is *overdue* after 5 seconds without a result.
//
// Calls of the function may overlap, and may outlast the connection that needed them. Each result becomes the *last* token, unless a
// later call has returned first.
//
// A provider may serve one call at a time. To keep its queue short, `sync` repeats a call only after 5 seconds in which no call
// has settled.

import { RefreshLimit } from "./refreshes.js";
import { startTimer, unlessAborted } from "./wait.js";
/** @import { Selections } from "./selection.js" */
/** @import { Syncs } from "./syncs.js" */
/** @import { Options, Token } from "./types.js" */

/**
 * @typedef {object} Credential
 * @property {Token} token
 * @property {number} calls How many calls of `sync` came before the token was asked for. A later one may need newer claims.
 * @property {number} selects The same for `select`.
 * @property {boolean} [isLastTry] Whether `select` has tried a refresh, so that status 401 rejects it.
 */

/**
 * @typedef {object} TokenCall
 * @property {Promise<void>} end Rejects if the token function throws.
 * @property {number} calls As in its credential.
 */

/** A call that takes longer is reported, in milliseconds. It may take as long as a user's login, so it never expires. */
const TOKEN_OVERDUE = 5000;

const noTokenError = () => new Error("the token function has returned no token: the rows are those of the previous token");

export class Tokens {
  /** The start of the latest call. */
  calledAt = 0;
  #isRefused = false;
  #options;
  #syncs;
  #selections;
  /** @type {Credential} */
  #last = { token: undefined, calls: 0, selects: 0 };
  /** @type {Credential | undefined} The latest credential that had a token and has opened a stream. */
  #accepted;
  /** @type {Credential | undefined} The credential of the last stream. A visitor's has no token. */
  #streamed;
  #isStreamedRefused = false;
  /** Whether `select` has waited in vain, and no call has been in time since. */
  #isSlow = false;
  /** Limits the refreshes of ordinary requests. Each `hello` resets it. */
  #refreshLimit = new RefreshLimit();
  /** Limits the refreshes of `select`. Only a stream with a new token resets it, because each revert gets a `hello` for the old token. */
  #selectRefreshLimit = new RefreshLimit();
  #startedCalls = 0;
  /** The number of the latest call that has returned. */
  #returnedCall = 0;
  /** @type {TokenCall | undefined} The latest call, until it settles. */
  #running;
  /** The time from which that call is overdue. Each earlier call that settles postpones it. */
  #due = 0;
  /** @type {((credential: Credential) => void) | undefined} */
  #onToken;

  /**
   * @param {Options} options
   * @param {Syncs} [syncs] Its event `call` repeats a call that is overdue.
   * @param {Selections} [selections]
   */
  constructor(options, syncs, selections) {
    this.#selections = selections;
    this.#options = options;
    this.#syncs = syncs;
  }

  get last() {
    return this.#last;
  }

  /** The last token or, if it is refused or missing, the latest accepted token. That older token serves no later call of `sync`. */
  get usable() {
    return ((this.#isRefused || !this.#last.token) && this.#accepted) || this.#last;
  }

  /** The token of the last stream. */
  get streamed() {
    return this.#streamed ?? this.#last;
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

  /** @param {Token} [token] The token that has got status 401, by default the last token. */
  refuse(token = this.#last.token) {
    this.#isRefused = true;
    this.#isStreamedRefused ||= token === this.#streamed?.token;
  }

  /** @param {Credential | undefined} credential The server has accepted it. */
  accept(credential) {
    this.#accepted = credential?.token ? credential : this.#accepted;
    if (this.isUntried(credential?.token)) {
      this.#selectRefreshLimit = new RefreshLimit();
    }
    this.#refreshLimit = new RefreshLimit();
    this.#streamed = credential;
    this.#isStreamedRefused = false;
  }

  /** @param {Token} token */
  isUntried(token) {
    return Boolean(token) && token !== this.#streamed?.token;
  }

  /**
   * Whether the last stream has had another token, which may still work.
   * @param {Token} token
   */
  hasFallbackFor(token) {
    return this.isUntried(token) && !this.#isStreamedRefused;
  }

  /** Returns to the token of the last stream. */
  revert() {
    this.#last = this.streamed;
    return this.#last;
  }

  /** Asks for a token that nobody waits for yet. It becomes the last one, and a failure changes nothing. */
  async prefetch() {
    await (this.#timelyCall() ?? this.#call()).end.catch(() => {});
  }

  /**
   * Waits for a token for the calls of `sync`. Connections may end faster than tokens arrive, so they share a running call.
   * @param {AbortSignal} signal
   */
  forSync(signal) {
    const running = this.#timelyCall();
    const isUseful = running && this.#syncs?.hasCallUpTo(running.calls);
    return this.next(signal, () => {}, isUseful ? running : undefined);
  }

  /**
   * Asks for a token for `select`, which goes on without it if the function fails.
   * @param {AbortSignal} signal
   */
  async forSelect(signal) {
    const selects = this.#selections?.count ?? 0;
    const call = this.#call(false);
    const outcome = await this.#waitFor(call, this.#isSlow ? 0 : TOKEN_OVERDUE, signal);
    if (outcome === "overdue") {
      // The function hangs. Later calls of `select` do not wait for it, until one of their tokens comes in time. Otherwise each
      // step of scrolling would take 5 seconds. A late token may have other claims, so it loads the rows again.
      this.#isSlow = true;
      this.#fallBack(selects, new Error("the token function is slow: the rows are those of the previous token"));
      this.#takeLateToken(call);
      return this.usable;
    }
    if (outcome === "token") {
      return this.#last;
    }
    // If the function throws or returns nothing, the provider may be down. The token of the last stream can still load the rows.
    this.#fallBack(selects, await call.end.then(noTokenError, (error) => error ?? noTokenError()));
    return this.revert();
  }

  /**
   * @param {number} selects
   * @param {unknown} error
   */
  #fallBack(selects, error) {
    // A visitor needs no token, and her map keeps checking for a login anyway.
    if (this.streamed.token) {
      this.#selections?.fallback.begin(selects, error);
    }
  }

  /** Asks again for the token that `select` has missed. A running call may be a login dialog, which must not open twice. */
  retryForSelect() {
    if (!this.#running) {
      this.#takeLateToken(this.#call());
    }
  }

  /**
   * Refreshes the token of `select`. If that fails, the refused token is sent again, so that the server's response decides.
   * @param {AbortSignal} signal
   */
  async refreshForSelect(signal) {
    // If a visitor's new token is refused and the refresh gives none, `select` loads the public rows. She loses nothing by staying a
    // visitor, because her map keeps checking for a login.
    const fallback = this.streamed.token ? this.#last : this.streamed;
    // The function may keep returning refused tokens while the page keeps calling `select`. After three refreshes that have not helped,
    // `select` refreshes only once per minute, until the stream has a new token. This spares the provider's rate limit.
    const outcome = this.#selectRefreshLimit.take() ? await this.#waitFor(this.#call(true), TOKEN_OVERDUE, signal) : "none";
    if (outcome === "overdue") {
      // The refresh has taken 5 seconds. It may be a login dialog, which the next call must not open again, so the limit of one
      // refresh per minute starts at once.
      this.#selectRefreshLimit.exhaust();
    }
    this.#last = { ...(outcome === "token" ? this.#last : fallback), isLastTry: true };
    return this.#last;
  }

  /**
   * @param {TokenCall} call
   * @param {number} timeout
   * @param {AbortSignal} signal
   */
  async #waitFor(call, timeout, signal) {
    let timer;
    /** @type {Promise<"token" | "none" | "overdue">} */
    const result = new Promise((resolve) => {
      timer = setTimeout(() => resolve("overdue"), timeout);
      call.end.then(() => resolve(this.#last.token ? "token" : "none"), () => resolve("none"));
    });
    try {
      return await unlessAborted(result, signal);
    } finally {
      clearTimeout(timer);
    }
  }

  /**
   * Waits for a token, and throws if the function does.
   * @param {AbortSignal} signal
   * @param {(error: Error) => void} [onOverdue] Without it, the wait ends with that error.
   * @param {TokenCall} [shared] Takes the place of the first call, until it is overdue.
   */
  async next(signal, onOverdue, shared) {
    /** @type {(() => void)[]} */
    const repeats = [];
    const cancelRepeats = () => repeats.splice(0).forEach((cancel) => cancel());
    let overdue;
    /** @type {Promise<Credential>} */
    const result = new Promise((resolve, reject) => {
      this.#onToken = resolve;
      const follow = (/** @type {TokenCall} */ call) => {
        cancelRepeats();
        call.end.catch(reject);
        const left = this.#due - performance.now();
        const repeat = () => follow(this.#call());
        // The wait's own call may be a login dialog, so time alone does not repeat it. A wake-up such as `online` repeats it after
        // 2 seconds, and `sync` repeats it once it is overdue.
        repeats.push(startTimer(call === shared ? left : Infinity, repeat), startTimer(Infinity, repeat, { call: this.#syncs }, left));
      };
      const report = () => (onOverdue ?? reject)(new Error("the token function has not returned for 5 seconds: does it wait for a login?"));
      overdue = setTimeout(report, TOKEN_OVERDUE);
      follow(shared ?? this.#call());
    });
    try {
      return await unlessAborted(result, signal);
    } finally {
      clearTimeout(overdue);
      cancelRepeats();
    }
  }

  /**
   * Like `next`, for a request that replaces a working connection. If the function fails, an earlier token keeps the map live.
   * @param {AbortSignal} signal
   * @param {(error: Error) => void} [onOverdue]
   */
  async renew(signal, onOverdue) {
    try {
      return await this.next(signal, onOverdue);
    } catch {
      signal.throwIfAborted();
      // The function has thrown, or is overdue. The old token may still work, for example if only the grant has changed.
      this.#last = this.usable;
      return this.#last;
    }
  }

  /** @param {TokenCall} call Its token loads the rows again, unless the stream has the same token. */
  async #takeLateToken(call) {
    try {
      await call.end;
    } catch (error) {
      this.#selections?.fallback.noteFailure(error ?? noTokenError());
      return;
    }
    if (this.isUntried(this.usable.token)) {
      this.#selections?.reload();
    } else if (!this.#selections?.canRevert) {
      // The stream has this token, and is not still loading its rows.
      this.#selections?.fallback.noteRows(this.usable);
    }
  }

  #timelyCall() {
    return performance.now() < this.#due ? this.#running : undefined;
  }

  /** Returns whether the next call may be a refresh, and counts it. */
  #takeRefresh() {
    // The server may refuse every token, for example because it has the wrong key. After three refreshes in a row that have not helped,
    // the function gets `refused: true` only once per minute, to spare the provider's rate limit. The other calls get `false`.
    return Boolean(this.#isRefused && this.#last.token) && this.#refreshLimit.take();
  }

  #call(refused = this.#takeRefresh()) {
    const options = this.#options;
    const number = ++this.#startedCalls;
    const calls = this.#syncs?.count ?? 0;
    const selects = this.#selections?.count ?? 0;
    const wasRefused = this.#isRefused;
    this.calledAt = performance.now();
    const due = this.calledAt + TOKEN_OVERDUE;
    let hasSettled = false;
    const call = async () => {
      try {
        const token = await (typeof options.token === "function" ? options.token({ refused }) : options.token);
        // If a later call has returned first, this result is out of date.
        if (number > this.#returnedCall) {
          this.#returnedCall = number;
          // A call from before the refusal may return the refused token again. The refusal then stays, so that a refresh follows.
          this.#isRefused &&= !wasRefused && token === this.#last.token;
          this.#last = { token, calls, selects };
          this.#onToken?.(this.#last);
        }
      } finally {
        hasSettled = true;
        this.#isSlow &&= performance.now() >= due;
        this.#due = performance.now() + TOKEN_OVERDUE;
        if (number === this.#startedCalls) {
          this.#running = undefined;
        }
      }
    };
    this.#due = due;
    const started = { end: call(), calls };
    // A function that throws without a promise has settled already.
    this.#running = hasSettled ? undefined : started;
    return started;
  }
}
