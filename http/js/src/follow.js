// The updates of one connection.

import { assembler, endReason, epochOf, revisionOf } from "./updates.js";
/** @import { Connection } from "./connection.js" */
/** @import { Session } from "./session.js" */
/** @import { StatusReporter } from "./status.js" */
/** @import { Message, Options, Update } from "./types.js" */

/**
 * Yields the updates of an open connection, and throws when it fails.
 * @param {Connection} connection
 * @param {Session} session
 * @param {string} [overlap] For a successor, the position up to which it repeats the last connection.
 * @returns {AsyncGenerator<Update, Session["end"], void>}
 */
export async function* follow(connection, session, overlap) {
  const { options, resume, status } = session;
  const assemble = assembler(session, options.state === true);
  /** @type {bigint | undefined} The revision that a resumed watch needs before it is live. */
  let needed;
  for (let message = await connection.greeting; ; message = await connection.next()) {
    connection.signal.throwIfAborted();
    if (overlap && (message.name === "lagged" || message.name === "reset")) {
      // What follows may be older than the map, or the difference from an older state.
      return "sync";
    }
    if (resume?.wantsState && isOlder(message, session.after)) {
      // The request had no bookmark, and a relay has no barrier.
      throw new Error("the server is behind the map");
    }
    const wasExpired = status.isExpired;
    status.read(message, connection.clock);
    resume?.read(message);
    if (message.name === "hello") {
      const { stale, revision = 0 } = JSON.parse(message.data);
      session.hasWorked = true;
      session.tokens.accept(connection.credential?.token);
      if (!acceptKeys(message, session)) {
        return "permission";
      }
      // A relay repeats its hello without an id.
      needed = stale ? undefined : session.after && message.id ? BigInt(revision) : needed;
      if (needed === undefined) {
        status.report(stale ? "stale" : "live");
      }
    } else if (message.name === "status") {
      status.report(JSON.parse(message.data).stale ? "stale" : "live");
      if (needed !== undefined && session.after) {
        needed = undefined;
        // A map takes the first status of a connection with the next update.
        yield { type: "progress", bookmark: session.after };
        resume?.syncs.reach(session.after);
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
    // A server that fails after each hello must not be hammered.
    session.failures = message.name === "hello" ? Math.min(session.failures, 2) : 0;
    session.after = update.bookmark;
    session.missed = undefined;
    status.reach(update.bookmark);
    if (needed !== undefined && revisionOf(update.bookmark) >= needed) {
      needed = undefined;
      yield* finishBacklog(update, options, status, connection.signal);
    } else {
      yield update;
    }
    if (needed === undefined) {
      resume?.syncs.reach(update.bookmark);
    }
    // A successor sets the clock anyway.
    if (message.name === "progress" && !session.successor && connection.clock.isImprecise && (wasExpired || status.canPause)) {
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
 * Notes the keys that the server has chosen, and returns whether the connection can continue.
 * @param {Message} hello
 * @param {Session} session
 */
function acceptKeys({ id, data }, session) {
  const { keys = session.keys } = JSON.parse(data);
  if (keys === (session.keys ??= keys)) {
    return true;
  }
  // A bookmark is valid only for the keys that it came with.
  Object.assign(session, { keys, after: undefined, missed: "other_keys" });
  // Without an id, the state that a map needs already follows.
  return Boolean(session.resume) && !id;
}

/**
 * Returns why the server has ended the stream, or throws if that is a failure.
 * @param {Message} end
 * @param {Connection} connection
 * @param {Session} session
 * @returns {Session["end"]}
 */
function plannedEnd(end, connection, session) {
  const reason = endReason(end);
  if (reason === "expired") {
    session.failures = 0;
    return "permission";
  }
  if (reason === "digests" && connection.offer) {
    return "digests";
  }
  throw new Error(`the server has ended the stream: ${reason}`);
}
