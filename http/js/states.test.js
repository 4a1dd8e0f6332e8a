// The token of the next request, for the cells of `TOKENS` in src/states.js that the other tests do not reach.
//
// Each row names a cell as "state/task", and lists the steps of the page and the server that lead to it. The clocks and the
// timers stand still, so a backoff or a timeout ends only through a step.
//
// The token function returns "t1" for its first call, "t2" for its second, and so on. It appends "!" if it gets `refused`.

import assert from "node:assert/strict";
import { test } from "node:test";

import { DENIED, ROWS, STREAM, eventually, stopTimers, tokensOf } from "./scripted.js";
import { event, fakePage, greet, refuse, start, state, stay, synced, until } from "./scripted.js";

// The delays by which the steps find a timer, in milliseconds.
const TOKEN_OVERDUE = 5000;
const RESPONSE_TIME = 250;
const FIRST_LOGIN_CHECK = 250;
const SYNC_TIMEOUT = 12_345;

/** Opens a map on a server that leaves each response to the steps. Returns the argument of every step. */
async function setUp(t) {
  const scene = {
    setHidden: fakePage(t),
    fetch: t.mock.method(globalThis, "fetch").mock,
    wallClock: 0,
    responses: [],
    /** The number of requests that the steps have waited for. */
    seen: 0,
    /** The calls of `select` and `sync` that must resolve. */
    calls: [],
    respond: (response) => scene.responses.push(response),
  };
  // The map calls its token function only once a step shows the page.
  scene.setHidden(true);
  stopTimers(t);
  t.mock.method(performance, "now", () => 0);
  t.mock.method(Date, "now", () => scene.wallClock);
  Object.assign(scene, await start(t, ...Array(20).fill((response) => scene.respond(response))));
  scene.backoff.mockImplementation(() => 1);
  scene.token.mockImplementation(({ refused }) => nextToken(scene) + (refused ? "!" : ""));
  return scene;
}

const nextToken = ({ token }) => `t${token.callCount() + 1}`;
const latest = ({ responses, seen }) => responses[seen - 1];
const fire = (delay) => setTimeout.mock.calls.findLast((call) => call.arguments[1] === delay).arguments[0]();

/** Joins steps into one step. */
const steps = (...list) => async (scene) => {
  for (const step of list) {
    await step(scene);
  }
};

/** Extends a step, so that it lasts until the map waits for its backoff. */
const withBackoff = (step) => async (scene) => {
  const before = scene.backoff.callCount();
  await step(scene);
  await eventually(() => scene.backoff.callCount() > before);
};

/** Runs a step just as the map closes its nth request. A page meets this gap only from a promise that settles at that moment. */
const onClose = (nth, step) => (scene) => scene.fetch.calls[nth - 1].arguments[1].signal.addEventListener("abort", () => step(scene));

// The steps of the server. They respond to the latest request.

/** Waits for the next request. */
async function request(scene) {
  scene.seen++;
  await eventually(() => latest(scene));
}

function write(scene, text) {
  const response = latest(scene);
  (response.headersSent ? response : response.writeHead(200, STREAM)).write(text);
}

/** Sends a state, and waits until the map shows it. */
const sendState = (hello, ...rows) => async (scene) => {
  write(scene, greet(scene.seen, hello) + state(scene.seen, ...rows));
  await eventually(() => scene.map.bookmark === `e-${scene.seen}`);
};

const load = steps(request, sendState({}));
const hello = (scene) => write(scene, greet(scene.seen));
const deny = (status) => (scene) => refuse(status, DENIED)(latest(scene));
const noRoom = withBackoff(deny(429));
const refuseDigests = withBackoff((scene) => refuse(405)(latest(scene)));
const badGateway = (scene) => refuse(502)(latest(scene));
const outage = withBackoff((scene) => latest(scene).end());
const expire = withBackoff((scene) => write(scene, event("end", { reason: "expired" })));

/** Ends the stream beside which a successor waits. */
async function endFirstStream({ map, responses }) {
  responses[0].end();
  await until(map, () => map.error);
}

/** Sends a proof after a jump of the wall clock, so that the map must set its clock again. */
function proveAfterJump(scene) {
  scene.wallClock += 10_000;
  write(scene, event("progress", { fresh: { time: 0, age: 0, stale_after: 60_000 } }, `e-${scene.seen}`));
}
const clockJump = withBackoff(proveAfterJump);
/** Resumes from the first state. The map has caught up only after the next revision. */
const resumeBehind = (scene) => write(scene, greet(2, {}, "e-1"));

// The steps of the page and its browser.

/** If it repeats a pending call, it ends neither a request nor a backoff. */
const select = ({ map, calls }) => void calls.push(map.select("a"));
const selectOther = ({ map, calls }) => void calls.push(map.select("b"));
const sync = ({ map, calls }) => void calls.push(map.sync({ timeout: Infinity }));
/** It also ends a backoff. */
const online = () => document.defaultView.dispatchEvent(new Event("online"));
const suspend = (scene) => (scene.wallClock += 10_000);
const wakeUp = steps(suspend, online);
const show = ({ setHidden }) => setHidden(false);
const open = steps(show, load);
/** These rows are enough for digests. */
const openFull = steps(show, request, sendState({}, ...ROWS));
/** The first stream ends before its state, and the map sends its second request. */
const failFirstLoad = steps(show, request, hello, outage, online, request);
/** The successor gets no response in time, as in a browser without a spare connection. */
const holdBack = () => fire(RESPONSE_TIME);

async function hide({ map, setHidden }) {
  setHidden(true);
  await until(map, () => map.status === "paused");
}

async function forbiddenSelect(scene) {
  await Promise.all([assert.rejects(scene.map.select("a"), { status: 403 }), steps(request, deny(403))(scene)]);
}

/** Calls `sync` with a timeout, which `timeOut` ends. */
function doomedSync(scene) {
  scene.timedOut = assert.rejects(scene.map.sync({ timeout: SYNC_TIMEOUT }), { name: "TimeoutError" });
}

async function timeOut({ timedOut }) {
  fire(SYNC_TIMEOUT);
  await timedOut;
}

// The steps of the token function.

/** Extends a step, so that its call of the token function hangs until `deliver`. */
const withHangingToken = (step) => async (scene) => {
  const token = nextToken(scene);
  scene.token.mockImplementationOnce(() => new Promise((resolve) => (scene.deliver = () => resolve(token))));
  await step(scene);
  await eventually(() => scene.deliver);
};
const deliver = (scene) => scene.deliver();
/** A call of `select` that stops waiting for its token. */
const slowSelect = steps(withHangingToken(select), () => fire(TOKEN_OVERDUE));

const noToken = ({ token }) => token.mockImplementationOnce(() => null);
const visit = steps(noToken, show, request, sendState({ visitor: true }));

/** Greets a visitor, and waits until the map has scheduled its check for a login. */
async function greetVisitor(scene) {
  const earlier = setTimeout.mock.callCount();
  write(scene, greet(scene.seen, { visitor: true }));
  await eventually(() => setTimeout.mock.calls.slice(earlier).some((call) => call.arguments[1] === FIRST_LOGIN_CHECK));
}

/** The visitor's next check finds the token "login". */
function logIn({ token }) {
  token.mockImplementationOnce(() => "login");
  online();
}

/** Gives a state to the latest request and to all later ones. Waits until the map is live and all calls have resolved. */
async function finish(scene) {
  const { map, calls } = scene;
  scene.respond = stay(synced(99) + state(99));
  scene.respond(latest(scene));
  await Promise.all([...calls, until(map, () => map.bookmark === "e-99" && map.status === "live")]);
}

// These cells send a token that the map already has.

/** Each row has the steps, the tokens of all requests ("-" is none), and the number of calls of the token function. */
const KEEPING = {
  "failed/handover": [[open, sync, request, endFirstStream, badGateway], "t1 t2 t2", 2],
  "crowded/revert": [[open, forbiddenSelect, request, noRoom, online], "t1 t2 t1 t1", 2],
  "unproven/select": [[open, select, request, select, deny(401)], "t1 t2 t1 t3!", 3],
  "wake/handover": [[open, suspend, sync, request, online, badGateway], "t1 t2 t2", 2],
  "clock/handover": [[open, outage, sync, request, resumeBehind, proveAfterJump, request, badGateway], "t1 t2 t2 t2", 2],
  "select/sync": [[failFirstLoad, slowSelect, request, sync, deliver], "t1 t2 t2 t3 t4 t4", 4],
  "select/watch": [[failFirstLoad, slowSelect, request, deliver], "t1 t2 t2 t3", 3],
  "login/load": [[visit, noToken, select, request, greetVisitor, logIn], "- - login", 3],
  "login/sync": [[visit, onClose(1, sync), logIn], "- login t3 t3", 3],
  "login/handover": [[visit, noToken, doomedSync, request, timeOut, onClose(1, sync), logIn, badGateway], "- - login t4 t4", 4],
};

for (const [cell, [script, tokens, calls]] of Object.entries(KEEPING)) {
  test(`${cell} sends a kept token`, async (t) => {
    const scene = await setUp(t);
    await steps(...script, request, finish)(scene);
    const sent = tokensOf(scene.requests).map((token) => token ?? "-");
    assert.deepEqual([sent.join(" "), scene.token.callCount()], [tokens, calls]);
  });
}

// These cells call the token function, in their last step.

/**
 * Each row has the steps, and the token of the next request if that call works, throws or hangs:
 * - "fresh" is the result of the call. It is "refreshed" if the map has passed `refused`.
 * - "backoff" means that the map sends no request, and waits for its backoff.
 * - "late" means that the map reports the overdue call, and waits for its result.
 */
const CALLING = {
  "pause/load": [[open, select, request, hide, show], "fresh backoff late"],
  "failed/select": [[open, outage, select], "fresh backoff late"],
  "crowded/select": [[open, select, request, noRoom, selectOther], "fresh t1 t2"],
  "crowded/sync": [[open, outage, online, request, noRoom, sync], "fresh backoff late"],
  "permission/select": [[open, expire, select], "fresh t1 late"],
  "permission/load": [[open, select, request, hello, expire, online], "fresh t2 late"],
  "outdated/select": [[open, select, request, deny(401), request, withBackoff(deny(401)), selectOther], "refreshed t1 late"],
  "outdated/watch": [[open, forbiddenSelect, request, withBackoff(deny(401)), online], "refreshed t1 late"],
  "refresh/select": [[open, select, request, select, deny(401), request, hello], "refreshed t2 t2"],
  "wake/select": [[open, select, request, select, wakeUp], "fresh t1 t2"],
  "wake/load": [[open, select, request, wakeUp], "fresh t2 t2"],
  "wake/sync": [[open, outage, online, request, sync, wakeUp], "fresh t2 t2"],
  "clock/select": [[open, clockJump, select], "fresh t1 t1"],
  "clock/load": [[open, slowSelect, load, clockJump, deliver], "fresh t2 t2"],
  "clock/sync": [[open, clockJump, sync], "fresh t1 t1"],
  "digests/select": [[openFull, select, request, refuseDigests, selectOther], "fresh t1 t2"],
  "sync/select": [[open, select, request, select, withHangingToken(sendState({})), sync, request, deny(429)], "fresh t2 t4"],
  "sync/load": [[open, slowSelect, load, sync, request, onClose(2, deliver), deny(429)], "fresh t3 t3"],
  "sync/watch": [[open, doomedSync, request, holdBack, timeOut], "fresh t2 t2"],
  "login/select": [[visit, noToken, select, request, greetVisitor, select, logIn], "fresh - login"],
};

for (const [cell, [script, outcomes]] of Object.entries(CALLING)) {
  for (const [nth, behaviour] of ["works", "throws", "hangs"].entries()) {
    test(`${cell} calls a function that ${behaviour}`, async (t) => {
      const scene = await setUp(t);
      const { map, token, backoff, responses } = scene;
      await steps(...script.slice(0, -1))(scene);

      let deliverLate;
      const provider = t.mock.fn({
        works: ({ refused }) => (refused ? "refreshed" : "fresh"),
        throws: () => Promise.reject(new Error("offline")),
        hangs: () => new Promise((resolve) => (deliverLate = () => resolve("late"))),
      }[behaviour]);
      token.mockImplementation(provider);
      const backoffs = backoff.callCount();
      const backsOff = () => backoff.callCount() > backoffs;
      const hasRequest = () => responses.length > scene.seen;
      await script.at(-1)(scene);
      await eventually(() => provider.mock.callCount() > 0 || hasRequest());
      if (deliverLate) {
        fire(TOKEN_OVERDUE);
        await eventually(() => hasRequest() || /has not returned for 5 seconds/.test(map.error));
        deliverLate();
      }
      await eventually(() => hasRequest() || backsOff());
      const outcome = hasRequest() ? (tokensOf(scene.requests)[scene.seen] ?? "-") : "backoff";
      assert.deepEqual([outcome, provider.mock.callCount()], [outcomes.split(" ")[nth], 1]);

      token.mockImplementation(() => "recovered");
      if (backsOff()) {
        online();
      }
      await steps(request, finish)(scene);
    });
  }
}
