// The request of `sync`, which waits for its barrier beside the running connection.

import { Connection } from "./connection.js";
import { RefusedError } from "./request.js";
import { endReason, epochOf } from "./updates.js";
import { backOff, waitFor } from "./wait.js";
/** @import { Session } from "./session.js" */
/** @import { Syncs } from "./syncs.js" */

/**
 * Sends a request once a call needs one, and closes the running connection when that request has its first message or needs
 * its place. The request stays in `session.successor`, also if the running connection ends first.
 * @param {Connection} running
 * @param {Session} session
 * @param {Syncs} syncs
 */
export async function prepareSuccessor(running, session, syncs) {
  const { signal } = running;
  let failures = 0;
  while (!signal.aborted) {
    if (!syncs.needsRequest) {
      await waitFor(signal, { call: syncs, settle: syncs });
      continue;
    }
    // The call may be meant to send new claims, and the map is live meanwhile, so a slow provider is awaited.
    const { last, isRefused } = session.tokens;
    const isServed = failures === 0 && !isRefused && syncs.hasCallUpTo(last.calls);
    const credential = isServed ? last : await session.tokens.forSync(signal).catch(() => undefined);
    // Login libraries also return no token when they fail.
    if (!credential || (!credential.token && session.tokens.hasLoggedIn)) {
      await backOff(failures++, signal, { call: syncs });
      continue;
    }
    // An earlier call of the token function may have returned first.
    if (signal.aborted || !syncs.hasCallUpTo(credential.calls)) {
      continue;
    }
    const successor = new Connection(session);
    const makeRoom = () => {
      session.room.noteMiss();
      running.close("sync");
    };
    session.addSuccessor(successor);
    if (!session.room.isWorthTrying) {
      makeRoom();
    }
    successor.open(credential);
    // A browser without a spare connection holds the request back, and does not say so.
    const timer = setTimeout(() => successor.hasStream || makeRoom(), session.timing.responseTime);
    const outcome = await outcomeOf(successor);
    clearTimeout(timer);
    if (signal.aborted) {
      return;
    }
    if (outcome === "greeted") {
      session.room.forgetMisses();
      return running.close("sync");
    }
    // A proxy may also enforce its limit by dropping connections.
    if (outcome === "refused" || (outcome === "failed" && failures > 0)) {
      return makeRoom();
    }
    // The running connection is better than none, until a request has a valid token and reaches a live instance.
    if (outcome === "denied") {
      session.tokens.refuse();
    }
    session.dropSuccessor();
    await backOff(failures++, signal, { call: syncs });
  }
}

/** @param {Connection} successor */
async function outcomeOf({ greeting }) {
  try {
    return endReason(await greeting) === "behind" ? "behind" : "greeted";
  } catch (error) {
    if (!(error instanceof RefusedError)) {
      return "failed";
    }
    return error.status === 401 ? "denied" : "refused";
  }
}

/**
 * Returns whether a successor can continue from the map's position. A state of its own could be older than the map.
 * @param {Connection} successor
 * @param {Session} session
 */
export async function canTakeOver(successor, session) {
  const { after, window } = successor.selection;
  // The server may have no spare stream, so only a timeout counts. The next request soon reports any other failure.
  const greeting = await Promise.race([successor.greeting, abandoned(successor, session)]).catch(() => undefined);
  successor.signal.throwIfAborted();
  if (greeting?.name !== "hello") {
    return greeting?.name === "end";
  }
  // The running connection may have brought a state with other windows meanwhile.
  if (greeting.id && after && epochOf(greeting.id) === epochOf(after) && successor.window === window) {
    return true;
  }
  session.resume?.syncs.greet(JSON.parse(greeting.data));
  return false;
}

/**
 * Waits until no call needs a successor's barrier. The map then gets a stream without one.
 * @type {(successor: Connection, session: Session) => Promise<undefined>}
 */
async function abandoned({ signal }, { resume }) {
  while (resume?.syncs.isPending && !signal.aborted) {
    await waitFor(signal, { settle: resume.syncs });
  }
}
