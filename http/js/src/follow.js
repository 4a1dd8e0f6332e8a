// The updates of one connection.

import { assembler, endReason, epochOf, revisionOf } from "./updates.js";
import { waitForLogin } from "./wait.js";
/** @import { Connection } from "./connection.js" */
/** @import { Session } from "./session.js" */
/** @import { State } from "./states.js" */
/** @import { StatusReporter } from "./status.js" */
/** @import { Message, Options, Update } from "./types.js" */

/**
 * Yields the updates of an open connection, and throws when it fails.
 * @param {Connection} connection
 * @param {Session} session
 * @param {string} [overlap] For a successor, the position up to which it repeats the last connection.
 * @returns {AsyncGenerator<Update, State, void>}
 */
export async function* follow(connection, session, overlap) {
  if (session.isProbing) {
    await connection.greeting;
    return "refresh";
  }
  const { options, resume, selections, status } = session;
  const { selection } = connection;
  const assemble = assembler(selection, resume, options.state === true);
  /** @type {bigint | undefined} The revision that a resumed watch needs before it is live. */
  let needed;
  /** @type {Promise<void> | undefined} */
  let tokenCheck;
  for (let message = await connection.greeting; ; message = await connection.next()) {
    connection.signal.throwIfAborted();
    if (overlap && (message.name === "lagged" || message.name === "reset")) {
      // What follows may be older than the map, or the difference from an older state.
      return "sync";
    }
    if (resume && (resume.wantsState || !selection.after) && isOlder(message, selections.bookmark)) {
      // The request had no bookmark, and a relay has no barrier.
      throw new Error("the server is behind the map");
    }
    const wasExpired = status.isExpired;
    status.read(message, connection.clock);
    resume?.read(message);
    if (message.name === "hello") {
      const { stale, revision = 0, keys, visitor } = JSON.parse(message.data);
      session.noteHello(connection);
      // Without an id, the state that a map needs for other keys already follows.
      if (!selection.accept(keys) && (!resume || message.id)) {
        return "permission";
      }
      if (visitor && session.tokens.canChange) {
        awaitLogin(connection, session);
      }
      // A relay repeats its hello without an id.
      needed = stale ? undefined : selection.after && message.id ? BigInt(revision) : needed;
      if (needed === undefined) {
        status.report(stale ? "stale" : "live");
      }
    } else if (message.name === "status") {
      status.report(JSON.parse(message.data).stale ? "stale" : "live");
      if (needed !== undefined && selection.after) {
        needed = undefined;
        // A map takes the first status of a connection with the next update.
        yield { type: "progress", bookmark: selection.after };
        resume?.syncs.reach(selection.after);
      }
    } else if (message.name === "end") {
      return plannedEnd(message, connection, session);
    }
    let update = assemble(message);
    if (!update) {
      continue;
    }
    if (overlap) {
      const lead = revisionOf(update.bookmark) - revisionOf(overlap);
      update = lead > 0 ? update : { type: "progress", bookmark: overlap };
      overlap = lead < 0 ? overlap : undefined;
    }
    if (!overlap) {
      resume?.reach();
    }
    session.noteProgress(message.name === "hello");
    selection.advance(update.bookmark, message.name === "ready" ? JSON.parse(message.data).window : undefined);
    status.reach(update.bookmark);
    if (needed !== undefined && revisionOf(update.bookmark) >= needed) {
      needed = undefined;
      yield* finishBacklog(update, options, status, connection.signal);
    } else {
      yield update;
    }
    selections.fallback.noteRows(connection.credential);
    selections.reach(selection);
    // It rejects when the connection ends. The next request then asks for the token.
    tokenCheck ??= checkToken(connection, session).catch(() => {});
    if (needed === undefined) {
      resume?.syncs.reach(update.bookmark);
    }
    const isHarmless = message.name === "progress" && !connection.clock.isBehind && (wasExpired || status.canPause);
    // A successor sets the clock anyway.
    if (isHarmless && !session.successor && connection.clock.isImprecise) {
      return "clock";
    }
  }
}

/** @type {(message: Message, bookmark: string | undefined) => boolean} */
function isOlder({ name, data }, bookmark = "") {
  const { epoch, revision } = name === "hello" ? JSON.parse(data) : {};
  return epoch === epochOf(bookmark) && BigInt(revision) < revisionOf(bookmark);
}

/**
 * Yields the update that makes a resumed watch current, and reports "live". A copy of the state needs the status first,
 * to apply both at once.
 * @param {Update} update
 * @param {Options} options
 * @param {StatusReporter} status
 * @param {AbortSignal} signal
 */
function* finishBacklog(update, { state }, status, signal) {
  if (state || update.type === "progress") {
    status.report("live");
    yield update;
  } else {
    yield update;
    signal.throwIfAborted();
    status.report("live");
  }
}

/**
 * Serves the calls of `select` that are newer than the connection's token. Waiting for each would starve a map that scrolls.
 * If the token function has failed for a call, it then asks the function again until the map has the rows of a new token.
 * @param {Connection} connection
 * @param {Session} session
 */
async function checkToken({ signal, credential, selection }, session) {
  const { selections, tokens } = session;
  const { fallback } = selections;
  while (selections.needsToken && !signal.aborted) {
    const { count } = selections;
    const latest = await session.token("optional", signal);
    selections.served = count;
    if (latest.token === credential?.token) {
      fallback.noteRows(latest);
      selections.reach(selection);
    } else {
      selections.reload();
    }
  }
  while (fallback.isActive && !signal.aborted) {
    await waitForLogin(fallback.retries++, 0, signal);
    if (fallback.isActive && !signal.aborted) {
      tokens.retryForSelect();
    }
  }
}

/**
 * Replaces a visitor's connection once the token function has a token. A login may still have been loading.
 * @param {Connection} connection
 * @param {Session} session
 */
async function awaitLogin(connection, session) {
  const { tokens, resume, selections } = session;
  const { signal } = connection;
  async function ask() {
    await tokens.prefetch();
    // A pending call of `sync` replaces the connection by itself. A `select` whose token was refused gets its rows first.
    const isFallingBack = connection.credential?.isLastTry && selections.canRevert;
    if (tokens.last.token && !resume?.syncs.isPending && !isFallingBack) {
      connection.close("login");
    }
  }
  let waited = performance.now() - tokens.calledAt;
  for (; ; session.loginChecks++) {
    await waitForLogin(session.loginChecks, waited, signal);
    waited = 0;
    if (signal.aborted) {
      return;
    }
    // A call that hangs must not be the last.
    ask();
  }
}

/**
 * Returns why the server has ended the stream, or throws if that is a failure.
 * @param {Message} end
 * @param {Connection} connection
 * @param {Session} session
 * @returns {State}
 */
function plannedEnd(end, connection, session) {
  const reason = endReason(end);
  if (reason === "expired") {
    session.noteProgress();
    return "permission";
  }
  if (reason === "digests" && connection.offer) {
    return "digests";
  }
  throw new Error(`the server has ended the stream: ${reason}`);
}
