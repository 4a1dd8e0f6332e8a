// The state that outlasts a connection.
//
// The end of each connection leads to the state of the same name, and `STATES` says how the next request is sent.

import { WATCH_OPTIONS, checkOptions, endpointOf } from "./options.js";
import { RefusedError } from "./request.js";
import { Selections } from "./selection.js";
import { StatusReporter } from "./status.js";
import { Timing } from "./timing.js";
import { Tokens } from "./tokens.js";
/** @import { Connection } from "./connection.js" */
/** @import { Resume } from "./resume.js" */
/** @import { Credential } from "./tokens.js" */
/** @import { Options } from "./types.js" */

/** A server may still count a stream that the map has closed. For this many milliseconds, a refusal is no failure. */
const RELEASE_DELAY = 5000;

/**
 * - `token`: "new" waits for the token function. "renewed" takes the last token if the function fails, and "quick" also
 *   if it is overdue. "last" takes its last result, and "same" the token of the last connection.
 * - `backoff`: "idle" skips it for a new call of `sync`. "repeated" needs it only if the request had digests already.
 * - `barrier`: whether the request serves `sync` itself. Otherwise the map gets its stream first.
 */
const STATES = /** @type {const} */ ({
  /** There was no connection yet, or the page was hidden. */
  pause: { token: "new", backoff: "never", barrier: "yes" },
  failed: { token: "new", backoff: "always", barrier: "no" },
  /** A limit on streams has refused the request. */
  crowded: { token: "new", backoff: "always", barrier: "unchanged" },
  /** The token has expired, or the grant has changed. */
  permission: { token: "renewed", backoff: "idle", barrier: "no" },
  /** The token of a handover or of `select` has expired. */
  outdated: { token: "renewed", backoff: "idle", barrier: "unchanged" },
  /** The connection has stayed silent after a suspend. */
  wake: { token: "quick", backoff: "never", barrier: "no" },
  /** The clock of the proofs must be set again. */
  clock: { token: "quick", backoff: "idle", barrier: "no" },
  /** The server asks for the digests of the rows. */
  digests: { token: "quick", backoff: "repeated", barrier: "unchanged" },
  /** A successor needs the place of the connection. */
  sync: { token: "quick", backoff: "never", barrier: "yes" },
  select: { token: "optional", backoff: "never", barrier: "no" },
  revert: { token: "stream", backoff: "never", barrier: "no" },
  /** A visitor has got a token. */
  login: { token: "last", backoff: "never", barrier: "no" },
});

/** @typedef {keyof typeof STATES} State */

export class Session {
  timing = new Timing();
  /** How often a visitor has checked for a login, on all connections. */
  loginChecks = 0;
  /** @type {State} */
  #state = "pause";
  /** @type {Credential | undefined} That of the last connection. */
  #credential;
  #mayWait = true;
  #failures = 0;
  #hasWorked = false;
  /** The number of calls of `sync` before the current attempt. */
  #earlierCalls = 0;
  /** @type {Connection | undefined} */
  #successor;
  /** The successors in a row that found no spare connection or stream. */
  #crowded = 0;
  /** A call of `sync` may need several requests. In such a *handover*, they share the successor's token. */
  #isHandover = false;
  #isSelect = false;
  /** The time by which the server should have freed the stream that the map has closed. */
  #releaseDue = 0;

  /**
   * @param {string | URL} url
   * @param {Options} options
   * @param {Resume} [resume] Only a map has it.
   */
  constructor(url, options, resume) {
    this.endpoint = endpointOf(url);
    checkOptions(options, WATCH_OPTIONS);
    this.options = options;
    this.resume = resume;
    this.selections = resume?.selections ?? new Selections(options);
    // An invalid selector fails at once, also on a hidden page.
    this.selections.wanted();
    this.status = new StatusReporter(options);
    this.tokens = new Tokens(options, resume?.syncs);
  }

  get state() {
    return this.#state;
  }

  /** Whether the next request may wait for the barrier of `sync`. */
  get mayWait() {
    return this.#mayWait;
  }

  /** A request that was sent beside the running connection. */
  get successor() {
    return this.#successor;
  }

  /**
   * Returns whether the successor should try beside the running connection. While successors find no spare connection
   * or stream, ever fewer do: the first, second, fourth and so on.
   * @param {Connection} successor
   */
  addSuccessor(successor) {
    this.#successor = successor;
    return Number.isInteger(Math.log2(this.#crowded + 1));
  }

  /** @param {boolean} hasFoundRoom Whether the successor has got its stream beside the running one. */
  noteRoom(hasFoundRoom) {
    this.#crowded = hasFoundRoom ? 0 : this.#crowded + 1;
  }

  dropSuccessor() {
    this.#successor?.close();
    this.#successor = undefined;
  }

  pause() {
    this.#state = "pause";
    this.#isHandover = false;
  }

  /** Starts an attempt, and returns the successor if there is one. */
  begin() {
    const successor = this.#successor;
    this.#successor = undefined;
    this.#isHandover = Boolean(successor || (this.#isHandover && this.resume?.syncs.isPending));
    this.#earlierCalls = this.resume?.syncs.count ?? 0;
    const hasFailed = STATES[this.#state].backoff === "always";
    if (this.#state === "select" || this.#state === "revert" || this.#state === "login" || (this.#isHandover && !hasFailed)) {
      this.#releaseDue = performance.now() + RELEASE_DELAY;
    }
    return successor;
  }

  /**
   * @param {AbortSignal} signal
   * @returns {Credential | Promise<Credential>}
   */
  credential(signal) {
    const report = (/** @type {Error} */ error) => this.status.report("connecting", error);
    this.#isSelect = this.selections.needsToken;
    this.#isHandover &&= !this.#isSelect;
    this.selections.needsToken = false;
    switch (this.#tokenKind()) {
      case "optional":
        return this.tokens.forSelect(signal);
      case "stream":
        return this.tokens.revert();
      case "new":
        return this.tokens.next(signal, report);
      case "renewed":
        return this.tokens.renew(signal, report);
      case "quick":
        return this.tokens.renew(signal);
      case "same":
        return this.#credential ?? this.tokens.last;
      case "last":
        // With an earlier token, a handover would succeed without serving `sync`, and start over at once.
        return this.#isHandover ? this.tokens.last : this.tokens.usable;
    }
  }

  /** The requests of one call of `sync` or `select` wait at most once for the token function. */
  #tokenKind() {
    if (this.#isSelect && !["pause", "failed", "permission", "outdated"].includes(this.#state)) {
      return "optional";
    }
    const continues = this.#state === "digests" || this.#state === "crowded";
    if (continues && this.selections.canRevert) {
      return "same";
    }
    const servesSync = this.#isHandover || (this.#state === "digests" && this.resume?.syncs.isPending);
    return servesSync ? "last" : STATES[this.#state].token;
  }

  /** @param {Connection} connection It has got its `hello`. */
  noteHello({ credential }) {
    this.#hasWorked = true;
    this.#releaseDue = 0;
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
    const { token, backoff, barrier } = STATES[state];
    this.#state = state;
    this.#credential = connection.credential;
    // Such a request has not tried its barrier yet.
    this.#isHandover &&= state === "digests" || state === "crowded";
    if (barrier !== "unchanged") {
      this.#mayWait = barrier === "yes";
      this.#crowded = state === "sync" ? this.#crowded : 0;
    }
    if (state === "wake") {
      this.#failures = 0;
    }
    if (token === "renewed") {
      this.status.report("connecting");
    }
    const syncs = this.resume?.syncs;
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
    if (isUnauthorized && (this.#isHandover || ["same", "optional", "stream"].includes(this.#tokenKind())) && this.tokens.canChange) {
      this.tokens.refuse();
      return "outdated";
    }
    const isCrowded = findsNoRoom(error, connection);
    const isReleasing = isCrowded && performance.now() < this.#releaseDue;
    if (isReleasing) {
      this.#failures = Math.min(this.#failures, 1);
    }
    if (isCrowded && this.#isHandover && this.resume?.syncs.hasUnsent) {
      // The request that gets the free stream can then serve the later calls too.
      this.tokens.prefetch();
    }
    // The first request of `select` has digests, which are not to blame for a stream that is still counted.
    if (!(isReleasing && this.#state === "select") && this.resume?.fallBack(error, connection)) {
      return "digests";
    }
    if (error instanceof RefusedError && !isReleasing && this.#refusesSelect(error, connection)) {
      this.selections.revert(error);
      this.resume?.forgetFailures();
      return "revert";
    }
    if (error instanceof RefusedError && !this.#canRetry(error)) {
      throw error;
    }
    if (isUnauthorized) {
      this.tokens.refuse();
    }
    // A login library may return the expired token once more. The renewal has not failed yet.
    const isRenewing = STATES[this.#state].token === "renewed" && this.tokens.isRefused;
    this.status.report("connecting", isReleasing || isRenewing ? undefined : error);
    return isCrowded ? "crowded" : "failed";
  }

  /**
   * Whether a map should return to its old selectors, which would get no changes while it retries the new ones.
   * @param {RefusedError} error
   * @param {Connection} connection
   */
  #refusesSelect({ status }, { credential }) {
    const isBadRefresh = this.#state === "outdated" && this.tokens.isUntried(credential?.token);
    const needsToken = status === 401 && !isBadRefresh && (credential?.token || this.tokens.hasLoggedIn);
    return this.selections.canRevert && status >= 400 && status < 500 && status !== 408 && !needsToken;
  }

  /** @param {RefusedError} error */
  #canRetry({ status, code }) {
    if (this.#hasWorked && !code) {
      return true;
    }
    return status === 401 ? this.tokens.canChange : status >= 500 || status === 408 || status === 429;
  }
}

/**
 * Whether a request may have met a limit on streams. A proxy enforces one with status 503, or by dropping connections.
 * @type {(error: unknown, connection: Connection) => boolean}
 */
function findsNoRoom(error, { hasStream, signal }) {
  if (error instanceof RefusedError) {
    return error.status === 429 || error.code === "busy" || (error.status === 503 && !error.code);
  }
  return !hasStream && !signal.aborted;
}
