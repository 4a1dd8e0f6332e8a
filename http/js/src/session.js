// The session: everything that a watch or a map remembers from one connection to the next.
//
// `states.js` defines the terms state, task, token kind and successor, and `tokens.js` defines the terms for tokens. In addition:
// - An *attempt* is one turn of the loop in `watch.js`. It gets a token, sends a request, and follows the stream until it ends.
// - A *refusal* is a response that is no stream, from the server or from a proxy. It arrives as a `RefusedError`.
// - A *probe* is a request that only tests whether the token of the last stream still works.
// - To *revert* is to return to the old selection and its token, after the server has refused a call of `select`.
// - The *grace* is the 5 seconds in which the server may still count a stream that the map has closed.
//
// Each attempt calls the session in this order:
// 1. `begin` chooses the task.
// 2. `open` looks up the token kind in `TOKENS`, gets the token, and sends the request. A successor skips this step: it is open already.
// 3. If the attempt fails, `recover` turns the error into a state.
// 4. `enter` applies that state's row of `STATES`. A successor that cannot take over skips this step, so the state stays the same.

import { WATCH_OPTIONS, checkOptions, endpointOf } from "./options.js";
import { RefusedError } from "./request.js";
import { Room, findsNoRoom } from "./room.js";
import { Selections } from "./selection.js";
import { MAY_BE_OUTDATED, STATES, TOKENS } from "./states.js";
import { StatusReporter } from "./status.js";
import { Timing } from "./timing.js";
import { Tokens } from "./tokens.js";
/** @import { Connection } from "./connection.js" */
/** @import { Resume } from "./resume.js" */
/** @import { State, Task, TokenKind } from "./states.js" */
/** @import { Credential } from "./tokens.js" */
/** @import { Options } from "./types.js" */

export class Session {
  timing = new Timing();
  room = new Room();
  /** How often a visitor has checked for a login, on all connections. */
  loginChecks = 0;
  /** @type {State} */
  #state = "pause";
  /** @type {Task} */
  #task = "watch";
  #mayWait = true;
  #failures = 0;
  #hasWorked = false;
  /** The number of calls of `sync` before the current attempt. */
  #earlierCalls = 0;
  /** @type {Connection | undefined} */
  #successor;

  /**
   * @param {string | URL} url
   * @param {Options} options
   * @param {Resume} [resume] Only a map has it.
   */
  constructor(url, options, resume) {
    this.endpoint = endpointOf(url);
    checkOptions(options, WATCH_OPTIONS, url);
    this.options = options;
    this.resume = resume;
    this.selections = resume?.selections ?? new Selections(options);
    // An invalid selector fails at once, also on a hidden page.
    this.selections.wanted();
    this.status = new StatusReporter(options);
    this.tokens = new Tokens(options, resume?.syncs, this.selections);
  }

  get state() {
    return this.#state;
  }

  /** Whether the next request may wait for the barrier of `sync`. */
  get mayWait() {
    return this.#mayWait;
  }

  /** The request of `sync` that waits beside the running connection. */
  get successor() {
    return this.#successor;
  }

  /** @param {Connection} successor */
  addSuccessor(successor) {
    this.#successor = successor;
  }

  dropSuccessor() {
    this.#successor?.close();
    this.#successor = undefined;
  }

  pause() {
    this.#state = "pause";
    this.#task = "watch";
  }

  /** Starts an attempt, and returns the successor if there is one. */
  begin() {
    const successor = this.#successor;
    this.#successor = undefined;
    this.#task = successor ? "handover" : this.#nextTask();
    this.#earlierCalls = this.resume?.syncs.count ?? 0;
    const { grace } = STATES[this.#state];
    if (grace === "all" || grace === this.#task) {
      this.room.startGrace();
    }
    return successor;
  }

  /** @returns {Task} */
  #nextTask() {
    if (this.selections.needsToken) {
      return "select";
    }
    if (this.selections.canRevert) {
      return "load";
    }
    if (this.#task === "revert") {
      return "revert";
    }
    if (!this.resume?.syncs.isPending) {
      return "watch";
    }
    return this.#task === "handover" ? "handover" : "sync";
  }

  get #tokenKind() {
    return TOKENS[this.#state][this.#task];
  }

  /** Whether the request only tests its token, and ends at any response. */
  get isProbing() {
    return this.#tokenKind === "probe";
  }

  /**
   * Sends a request with the token that the table chooses.
   * @param {Connection} connection
   */
  async open(connection) {
    const { count, needsToken } = this.selections;
    // The page may have called `select` or `sync` while the map computed its digests. Only `select` ends a handover.
    if (needsToken || this.#task !== "handover") {
      this.#task = this.#nextTask();
    }
    const token = this.token(this.#tokenKind, connection.signal);
    // A kept token is sent at once. Otherwise a `select` that follows a rejection could go out with it.
    const credential = token instanceof Promise ? await token : token;
    // A token serves the calls of `select` from before it was asked for, and an earlier call of the function may have returned first.
    // The fallback of "optional" is older than every call, but serves the calls that have waited for it.
    this.selections.served = Math.max(this.#tokenKind === "optional" ? count : this.selections.served, credential.selects);
    connection.open(credential);
  }

  /**
   * @param {TokenKind} kind
   * @param {AbortSignal} signal
   * @returns {Credential | Promise<Credential>}
   */
  token(kind, signal) {
    const report = (/** @type {Error} */ error) => this.status.report("connecting", error);
    switch (kind) {
      case "new":
        return this.tokens.next(signal, report);
      case "renewed":
        return this.tokens.renew(signal, report);
      case "quick":
        return this.tokens.renew(signal);
      case "optional":
        return this.tokens.forSelect(signal);
      case "refreshed":
        return this.tokens.refreshForSelect(signal);
      case "last":
        return this.tokens.last;
      case "usable":
      case "selected":
        return this.tokens.usable;
      case "stream":
        return this.tokens.revert();
      case "probe":
        return this.tokens.streamed;
    }
  }

  /** @param {Connection} connection The connection that has got its `hello`. */
  noteHello({ credential }) {
    this.#hasWorked = true;
    this.room.endGrace();
    this.tokens.accept(credential);
  }

  /** @param {boolean} [isHello] A server that fails after each hello must not be hammered. */
  noteProgress(isHello) {
    this.#failures = isHello ? Math.min(this.#failures, 2) : 0;
  }

  /** Returns the number of backoffs since the last progress. */
  countBackoff() {
    return this.#failures++;
  }

  /**
   * Enters the state that follows a connection. Returns whether the next one must wait for the backoff.
   * @param {State} state
   * @param {Connection} connection
   */
  enter(state, connection) {
    const { backoff, barrier, task, room } = STATES[state];
    this.#state = state;
    if (task !== "unchanged") {
      this.#task = task;
    }
    if (barrier !== "unchanged") {
      this.#mayWait = barrier === "yes";
    }
    if (room === "forgets") {
      this.room.forgetMisses();
    }
    if (state === "wake") {
      this.#failures = 0;
    }
    // The token has expired or the grant has changed, so the map is not live. That is routine, and sets no error.
    if (TOKENS[state].watch === "renewed") {
      this.status.report("connecting");
    }
    const syncs = this.resume?.syncs;
    // Only a call from after the start of this attempt skips the backoff. Otherwise one waiting `sync` would skip every backoff.
    const hasNewCall = syncs?.hasUnsent && syncs.count > this.#earlierCalls;
    const backsOff = { never: false, always: true, idle: !hasNewCall, repeated: connection.offer === "digests" };
    return backsOff[backoff] && !this.#successor;
  }

  /**
   * Returns the state after a failure, and reports the error unless it is expected. Throws it if a retry cannot help.
   * @param {unknown} error
   * @param {Connection} connection
   * @returns {State}
   */
  recover(error, connection) {
    const isUnauthorized = error instanceof RefusedError && error.status === 401;
    // `select` has had its one refresh, and the token gets status 401 again. The call must reject below, or it would refresh for ever.
    const isBadRefresh = isUnauthorized && connection.credential?.isLastTry && this.#hasFallback(connection);
    // Status 401 for a token that may only have expired. The function can give another token, so the map reports no error yet.
    if (isUnauthorized && !isBadRefresh && MAY_BE_OUTDATED.includes(this.#tokenKind) && this.tokens.canChange) {
      if (this.#hasFallback(connection)) {
        // The new token of `select` is refused, and the last stream had another one. If the old token has expired too, the map has
        // nothing to return to, and must wait for a login however long it takes. A probe finds that out. A visitor has no token to test.
        return this.tokens.streamed.token ? "unproven" : "refresh";
      }
      // No other token may work: for example, the probe has got status 401 too. Continue as after an ordinary expiry.
      this.tokens.refuse(connection.credential?.token);
      return "outdated";
    }
    // The probe is refused for another reason, such as status 403 for the new selectors. The old token does not count as expired.
    if (this.isProbing && error instanceof RefusedError) {
      return "refresh";
    }
    const isCrowded = findsNoRoom(error, connection);
    const isReleasing = isCrowded && this.room.hasGrace;
    if (isReleasing) {
      // The limit may only be counting the stream that the map has just closed. That ends soon, so keep the backoff short.
      this.#failures = Math.min(this.#failures, 1);
    }
    if (isCrowded && this.#task === "handover" && this.resume?.syncs.hasUnsent) {
      // The page has called `sync` again while a handover waits for a free stream. With a newer token, one request serves both calls.
      this.tokens.prefetch();
    }
    // A request with digests has failed, for example because a proxy forbids POST. A plain request may work.
    // The first request of `select` always offers its digests, but they are not to blame if the closed stream is still counted.
    if (!(isReleasing && this.#state === "select") && this.resume?.fallBack(error, connection)) {
      return "digests";
    }
    // The server refuses the new selectors or their token. The old rows get no changes meanwhile, so the map does not keep trying.
    if (error instanceof RefusedError && !isReleasing && (isBadRefresh || this.#refusesSelect(error, connection))) {
      // If a request with digests was refused on the way here, the digests were not the cause.
      this.resume?.forgetFailures();
      this.tokens.revert();
      if ((isBadRefresh || error.status === 403) && this.selections.needsToken) {
        // The page has called `select` again since the map asked for this token, and the next token may have the missing rights.
        // The earlier calls wait for that token too. After two refused tokens they reject, so that endless calls postpone no refusal.
        this.selections.retry(error);
        return "select";
      }
      this.selections.revert(error);
      this.selections.fallback.noteFailure(error);
      return "revert";
    }
    if (error instanceof RefusedError && !this.#canRetry(error)) {
      // For example status 400 or 403, or status 401 for a token that is a string. The same request would be refused again.
      throw error;
    }
    if (isUnauthorized) {
      // The function's own result is refused. The map retries without a limit, and passes `refused` so that the function skips its cache.
      this.tokens.refuse(connection.credential?.token);
    }
    // After an expiry, a login library may return the expired token from its cache once more. The renewal has not failed yet.
    const isRenewing = TOKENS[this.#state].watch === "renewed" && this.tokens.isRefused;
    this.status.report("connecting", isReleasing || isRenewing ? undefined : error);
    return isCrowded ? "crowded" : "failed";
  }

  /**
   * Whether a request of `select` can return to the token of the last stream.
   * @param {Connection} connection
   */
  #hasFallback({ credential }) {
    return this.selections.canRevert && this.tokens.hasFallbackFor(credential?.token);
  }

  /**
   * Whether a map should return to its old selectors, which would get no changes while it retries the new ones.
   * @param {RefusedError} error
   * @param {Connection} connection
   */
  #refusesSelect({ status }, connection) {
    // Status 401 blames a user's token, which can be renewed. For a visitor, it means that the new rows are private.
    const needsToken = status === 401 && (connection.credential?.token || this.tokens.hasLoggedIn);
    return this.selections.canRevert && status >= 400 && status < 500 && status !== 408 && !needsToken;
  }

  /** @param {RefusedError} error */
  #canRetry({ status, code }) {
    if (this.#hasWorked && !code) {
      // A refusal without a code comes from a proxy, such as status 404 during a deployment. The URL has worked, so it may work again.
      return true;
    }
    return status === 401 ? this.tokens.canChange : status >= 500 || status === 408 || status === 429;
  }
}
