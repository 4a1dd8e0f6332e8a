// The loop that connects, pauses and retries.

import { Connection } from "./connection.js";
import { follow } from "./follow.js";
import { RefusedError } from "./request.js";
import { startSession } from "./session.js";
import { canTakeOver, prepareSuccessor } from "./successor.js";
import { backOff, waitFor } from "./wait.js";
/** @import { Resume } from "./resume.js" */
/** @import { Session } from "./session.js" */
/** @import { Credential } from "./tokens.js" */
/** @import { Options, Update } from "./types.js" */

/** A server may still count a stream that the map has closed. For this many milliseconds, a refusal is no failure. */
const RELEASE_DELAY = 5000;

/**
 * Watches keys, and yields every change in order. It reconnects and resumes by itself, and reads only as fast as you do.
 *
 * Browsers allow six connections to a host over HTTP/1.1, so prefer one watch with several selectors.
 *
 * @param {string | URL} url Where the server is mounted, without `/v1/watch`.
 * @param {Options} [options]
 * @returns {AsyncGenerator<Update, void, void>}
 * @throws {RefusedError} If a retry cannot help. Once the watch has worked, only the server itself can refuse it.
 */
export function watch(url, options = {}) {
  return reconnect(url, options);
}

/**
 * Yields the updates of one connection after the other.
 * @param {string | URL} url
 * @param {Options} options
 * @param {Resume} [resume]
 * @returns {AsyncGenerator<Update, void, void>}
 */
export async function* reconnect(url, options, resume) {
  const session = startSession(url, options, resume);
  const { status } = session;
  const { signal } = options;
  const page = options.background ? undefined : globalThis.document;
  const syncs = resume?.syncs;
  const isPaused = () => signal?.aborted || (page?.hidden && !syncs?.isPending);
  /** @type {Connection | undefined} */
  let connection;
  const check = () => {
    if (isPaused()) {
      connection?.close("pause");
      dropSuccessor(session);
    }
  };
  const events = Object.entries({ abort: signal, visibilitychange: page, settle: syncs });
  events.forEach(([event, target]) => target?.addEventListener(event, check));
  try {
    while (!signal?.aborted) {
      if (isPaused()) {
        session.end = "pause";
        // A listener of the status may call `sync`, so the wait begins first.
        const woken = waitFor(signal, { visibilitychange: page, call: syncs });
        status.report("paused");
        await woken;
        if (!isPaused()) {
          status.report("connecting");
        }
        continue;
      }
      connection = session.successor ?? new Connection(session);
      if (yield* attempt(connection, session)) {
        await backOff(session.failures++, signal, { visibilitychange: globalThis.document, call: syncs });
      }
    }
  } finally {
    events.forEach(([event, target]) => target?.removeEventListener(event, check));
    dropSuccessor(session);
    status.stop();
  }
}

/** @param {Session} session */
function dropSuccessor(session) {
  session.successor?.close();
  session.successor = undefined;
  session.isHandover = false;
}

/**
 * Yields the updates of one connection. Returns whether the next one must wait for the backoff.
 *
 * A call of `sync` may need several requests. They share the newest token, so that it waits only once for a slow
 * provider. If that token has expired meanwhile, or the server has not yet freed the last stream, nothing has failed.
 * @param {Connection} connection
 * @param {Session} session
 * @returns {AsyncGenerator<Update, boolean, void>}
 */
async function* attempt(connection, session) {
  const { resume, status } = session;
  const isHandover = Boolean(resume?.syncs.isPending) && session.isHandover;
  const isSuccessor = connection === session.successor;
  session.successor = undefined;
  session.isHandover = false;
  if (!isHandover) {
    session.releaseDue = 0;
  } else if (session.end) {
    session.releaseDue = performance.now() + RELEASE_DELAY;
  }
  /** @type {Session["end"]} */
  let end;
  let isCrowded = false;
  let hasExpired = false;
  try {
    if (!isSuccessor) {
      await resume?.prepare(session.end === "digests", connection.signal);
      connection.open(isHandover ? session.tokens.last : await nextCredential(session, connection.signal));
    } else if (!(await canTakeOver(connection, session))) {
      session.isHandover = true;
      return false;
    }
    if (resume) {
      prepareSuccessor(connection, session, resume.syncs);
    }
    end = yield* follow(connection, session, isSuccessor ? session.after : undefined);
  } catch (error) {
    isCrowded = findsNoRoom(error, connection);
    hasExpired = isHandover && isUnauthorized(error) && typeof session.options.token === "function";
    session.tokens.isRefused ||= hasExpired;
    const isExpected = isCrowded && performance.now() < session.releaseDue;
    if (isCrowded && isHandover) {
      hastenHandover(session, isExpected);
    }
    end = connection.interruption ?? (hasExpired ? "permission" : recover(error, connection, session, isExpected));
  } finally {
    connection.close();
    resume?.disconnect();
  }
  session.end = end;
  if (end === "permission") {
    status.report("connecting");
  }
  // The server may still count the stream that has made room. Such a request has not tried its barrier yet.
  if (end === "digests" || isCrowded) {
    session.isHandover = isSuccessor || isHandover;
  } else if (!hasExpired) {
    session.mayWait = end === "sync" || end === "pause";
    session.crowded = end === "sync" ? session.crowded : 0;
  }
  if (end === "wake") {
    session.failures = 0;
  }
  // The round trip for digests has no delay, unless the server asks for them again and again.
  const isPrompt = end === "digests" ? connection.offer !== "digests" : end === "sync" || (end && resume?.syncs.hasUnsent);
  return !(isPrompt || connection.interruption || session.successor);
}

/**
 * Keeps the wait for a free stream short: retries stay prompt, and later calls get their token meanwhile, so that the same
 * request can serve them.
 * @param {Session} session
 * @param {boolean} isExpected Whether the server may still count the stream that the map has closed.
 */
function hastenHandover(session, isExpected) {
  if (session.resume?.syncs.hasUnsent) {
    session.tokens.prefetch();
  }
  if (isExpected) {
    session.failures = Math.min(session.failures, 1);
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

/** @param {unknown} error */
function isUnauthorized(error) {
  return error instanceof RefusedError && error.status === 401;
}

/** @type {(session: Session, signal: AbortSignal) => Credential | Promise<Credential>} */
function nextCredential({ end, tokens, status, resume }, signal) {
  if (end === "digests" && resume?.syncs.isPending) {
    // The server has just accepted it.
    return tokens.last;
  }
  const report = (/** @type {Error} */ error) => status.report("connecting", error);
  if (!end || end === "pause") {
    return tokens.next(signal, report);
  }
  // A changed grant leaves the token valid. An expired one may need a login, which is awaited.
  return tokens.renew(signal, end === "permission" ? report : undefined);
}

/**
 * Reports the failure of a connection, or throws it if a retry cannot help.
 * @type {(error: unknown, connection: Connection, session: Session, isExpected: boolean) => Session["end"]}
 */
function recover(error, connection, session, isExpected) {
  const { options, tokens } = session;
  if (session.resume?.fallBack(error, connection)) {
    return "digests";
  }
  if (error instanceof RefusedError && !canRetry(error, options, session)) {
    throw error;
  }
  tokens.isRefused ||= isUnauthorized(error);
  // A login library may return the expired token once more. The renewal has not failed yet.
  const isRenewing = session.end === "permission" && tokens.isRefused;
  session.status.report("connecting", isExpected || isRenewing ? undefined : error);
  return undefined;
}

/** @type {(error: RefusedError, options: Options, session: Session) => boolean} */
function canRetry({ status, code }, options, session) {
  if (session.hasWorked && !code) {
    return true;
  }
  if (status === 401) {
    return typeof options.token === "function";
  }
  return status >= 500 || status === 408 || status === 429;
}
