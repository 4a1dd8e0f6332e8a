// A map moves on, however slow its server, its link or its token function is.

import assert from "node:assert/strict";
import { once } from "node:events";
import { test } from "node:test";
import { setImmediate } from "node:timers/promises";

import { ASK, DENIED, EMPTY, FULL, LAST, ROWS, eventually, passTime, retime, stopTimers } from "./scripted.js";
import { changes, cut, event, fakePage, greet, held, hello, keepAll, open, parametersOf, put, refuse, start, state, stay, synced, until } from "./scripted.js";

const EXPIRED = event("end", { reason: "expired" });
const BEHIND = cut(event("end", { reason: "behind" }));
const FOR_EVER = { timeout: Infinity };
const never = () => new Promise(() => {});
const goOnline = () => document.defaultView.dispatchEvent(new Event("online"));

function record(map) {
  const seen = [];
  map.addEventListener("status", () => seen.push(map.status));
  map.addEventListener("change", () => seen.push(map.bookmark));
  return seen;
}

test("changes arrive once while a sync waits", async (t) => {
  stopTimers(t);
  const running = held(EMPTY);
  const successor = held(":\n");
  const { map, requests } = await open(t, running, successor);
  const seen = record(map);
  const call = map.sync(FOR_EVER);
  await successor.opened;
  running.write(changes(2) + changes(3));
  await until(map, () => map.bookmark === "e-3");
  successor.write(synced(4, "e-1") + changes(2) + changes(3) + changes(4));
  await Promise.all([call, requests[0].closed]);
  assert.deepEqual(seen, ["e-2", "e-3", "e-4"]);
});

for (const [name, text] of Object.entries({
  "a state": synced(2) + state(2),
  "another epoch": synced(2, "f-1") + event("progress", {}, "f-9"),
  "a lag": synced(4, "e-1") + event("lagged", { heals: true }) + changes(4),
  "a reset": synced(4, "e-1") + event("reset", {}, "") + state(2),
})) {
  test(`asks anew after a successor with ${name}`, async (t) => {
    stopTimers(t);
    const running = held(EMPTY);
    const successor = held(":\n");
    const { map, asked } = await open(t, running, successor, stay(synced(5, "e-3") + changes(5)));
    const seen = record(map);
    const call = map.sync(FOR_EVER);
    await successor.opened;
    running.write(changes(3));
    await until(map, () => map.bookmark === "e-3");
    successor.write(text);
    await call;
    assert.deepEqual([seen, asked()], [["e-3", "e-5"], ["", "true ask e-1", "true e-3"]]);
  });
}

test("a changed grant repeats no barrier", async (t) => {
  stopTimers(t);
  const running = held(greet(1, { hub: "a" }) + state(1, ...ROWS));
  const successor = held(":\n");
  const { map, asked, requests } = await open(t, running, successor, ASK, stay(greet(2, { hub: "a" }) + state(2)));
  const call = map.sync(FOR_EVER);
  await successor.opened;
  running.write(EXPIRED);
  await requests[0].closed;
  successor.write(greet(2, { hub: "a", synced: true }));
  await call;
  assert.deepEqual([map.size, asked()], [0, ["", "true ask e-1", "moved ask e-1", "moved digests"]]);
});

test("a confirmation holds only for its hub", async (t) => {
  const confirming = cut(greet(3, { hub: "a", synced: true }, "e-1"));
  const { map } = await open(t, stay(EMPTY), confirming, stay(greet(1, { hub: "b" }, "e-1")), stay(synced(3, "e-1") + changes(3)));
  await map.sync(FOR_EVER);
  assert.equal(map.bookmark, "e-3");
});

test("names only a hub that is not older", async (t) => {
  const answers = [greet(1, { hub: "a" }) + state(1), greet(1, { hub: "b" }), greet(1, { hub: "c", synced: true })];
  const { map, requests } = await open(t, ...answers.map(cut), LAST);
  await until(map, () => map.bookmark === "e-9");
  assert.deepEqual(requests.map((request) => parametersOf(request)._hub), ["", "a", "a", "c"]);
});

test("a failing sync keeps the running stream", async (t) => {
  stopTimers(t);
  const running = held(EMPTY);
  const last = held(":\n");
  const { map } = await open(t, running, (response) => response.destroy(), BEHIND, refuse(401, DENIED), last);
  const seen = record(map);
  const call = map.sync(FOR_EVER);
  await last.opened;
  running.write(changes(2));
  await until(map, () => map.bookmark === "e-2");
  last.write(synced(2, "e-1"));
  await call;
  assert.deepEqual(seen, ["e-2"]);
});

test("a pending sync keeps no map from loading", async (t) => {
  const { map, asked } = await start(t, BEHIND, stay(EMPTY), stay(synced(1, "e-1")));
  await map.sync(FOR_EVER);
  assert.deepEqual(asked(), ["true", "", "true ask e-1"]);
});

test("sync needs no spare connection", async (t) => {
  const queued = (response) => requests.at(-2).closed.then(() => stay(synced(1, "e-1"))(response));
  const { map, requests } = await open(t, stay(EMPTY), queued, queued, queued);
  const seen = record(map);
  await map.sync(FOR_EVER);
  await map.sync(FOR_EVER);
  // By now, the map does not wait for one.
  stopTimers(t);
  await map.sync(FOR_EVER);
  assert.deepEqual(seen, []);
});

test("changes arrive while a sync awaits its token", async (t) => {
  stopTimers(t);
  const running = held(EMPTY);
  const { map, token } = await open(t, running);
  token.mockImplementation(never);
  await assert.rejects(map.sync({ timeout: 1 }), { name: "TimeoutError" });
  running.write(changes(2));
  await until(map, () => map.bookmark === "e-2");
});

test("sync sends a slow provider's token", async (t) => {
  retime(t, (delay) => (delay === 5000 ? 1 : delay));
  const { map, token, asked, requests } = await open(t, stay(EMPTY), ASK, stay(synced(2) + state(2)));
  token.mockImplementation(never);
  token.mockImplementationOnce(() => new Promise((resolve) => setTimeout(resolve, 50, "newer")));
  await map.sync(FOR_EVER);
  assert.deepEqual(asked(), ["", "true ask e-1", "true e-1"]);
  assert.deepEqual(requests.slice(1).map(({ headers }) => headers.authorization), ["Bearer newer", "Bearer newer"]);
});

test("sync needs one token without a spare stream", async (t) => {
  const { map, token } = await open(t, stay(EMPTY), refuse(429, DENIED), stay(synced(1, "e-1")));
  await map.sync(FOR_EVER);
  assert.equal(token.callCount(), 2);
});

test("a successor's expired token causes no error", async (t) => {
  const { map, token, asked, requests } = await open(t, stay(EMPTY), refuse(504), refuse(401, DENIED), stay(synced(1, "e-1")));
  const errors = [];
  map.addEventListener("status", () => errors.push(map.error));
  token.mockImplementation(({ refused }) => (refused ? "fresh" : "aging"));
  await map.sync(FOR_EVER);
  assert.deepEqual([errors.filter(Boolean), requests[3].headers.authorization, asked()[3]], [[], "Bearer fresh", "true e-1"]);
});

test("sync needs one token for a changed grant", async (t) => {
  const { map, token } = await open(t, stay(FULL), refuse(429, DENIED), ASK, stay(synced(2) + state(2)));
  await map.sync(FOR_EVER);
  assert.equal(token.callCount(), 2);
});

test("digests need no token while a sync waits", async (t) => {
  const running = held(FULL);
  const { map, token } = await open(t, running, ASK, stay(hello() + state(2)), stay(synced(2, "e-2")));
  token.mockImplementationOnce(never);
  const call = map.sync(FOR_EVER);
  await eventually(() => token.callCount() === 2);
  running.write(EXPIRED);
  await call;
  assert.equal(token.callCount(), 3);
});

test("a sync waits for no later call's token", async (t) => {
  const running = held(EMPTY);
  const next = held("");
  const { map, token, requests } = await open(t, running, next, stay(synced(2, "e-2")));
  token.mockImplementation(never);
  token.mockImplementationOnce(() => "second", 2);
  const call = map.sync(FOR_EVER);
  await eventually(() => token.callCount() === 2);
  running.write(EXPIRED);
  await eventually(() => requests.length === 2);
  map.sync(FOR_EVER).catch(() => {});
  next.write(hello() + state(2));
  await Promise.race([call, eventually(() => token.callCount() > 3 || map.status === "closed")]);
  assert.equal(requests[2]?.headers.authorization, "Bearer second");
});

test("sync needs one token if its stream ends", async (t) => {
  const running = held(EMPTY);
  const { map, token } = await open(t, running, stay(hello() + state(2)), stay(synced(2, "e-2")));
  let deliver;
  token.mockImplementation(never);
  token.mockImplementationOnce(() => new Promise((resolve) => (deliver = resolve)));
  const call = map.sync({ timeout: 60_000 });
  await eventually(() => deliver);
  running.write(EXPIRED);
  await eventually(() => token.callCount() === 3);
  deliver("slow");
  await eventually(() => token.callCount() > 3 || map.bookmark === "e-2");
  await Promise.race([call, eventually(() => token.callCount() > 3 || map.status === "closed")]);
  assert.equal(token.callCount(), 3);
});

test("a successor takes over after its call's timeout", async (t) => {
  stopTimers(t);
  const successor = held(":\n");
  const { map, requests } = await open(t, stay(EMPTY), successor, LAST);
  const call = map.sync(FOR_EVER);
  const [expire] = setTimeout.mock.calls.findLast(({ arguments: [, delay] }) => delay > 2 ** 30).arguments;
  await successor.opened;
  expire();
  await assert.rejects(call, { name: "TimeoutError" });
  successor.write(synced(2, "e-1") + changes(2));
  await until(map, () => map.bookmark !== "e-1");
  assert.equal(requests.length, 2);
});

test("a token serves only the calls before it", async (t) => {
  stopTimers(t);
  const { map, token, requests } = await open(t, stay(EMPTY), stay(synced(1, "e-1")), stay(synced(1, "e-1")));
  let deliver;
  token.mockImplementation(() => "second claims");
  token.mockImplementationOnce(() => new Promise((resolve) => (deliver = resolve)));
  const first = map.sync(FOR_EVER);
  await eventually(() => deliver);
  const second = map.sync(FOR_EVER);
  deliver("first claims");
  await Promise.all([first, second]);
  assert.deepEqual(requests.slice(1).map(({ headers }) => headers.authorization), ["Bearer first claims", "Bearer second claims"]);
});

for (const [name, full] of Object.entries({ 429: refuse(429, DENIED), 503: refuse(503), "a reset": (response) => response.destroy() })) {
  test(`sync outlasts a late stream after ${name}`, async (t) => {
    const late = [refuse(429, DENIED), full, full, stay(synced(1, "e-1"))];
    const { map, asked, token } = await open(t, stay(EMPTY), ...late, ...late);
    t.mock.method(performance, "now", () => 0);
    const errors = [];
    map.addEventListener("status", () => errors.push(map.error));
    await map.sync(FOR_EVER);
    assert.deepEqual([asked().slice(4), token.callCount()], [["true e-1"], 2]);
    await map.sync(FOR_EVER);
    assert.deepEqual(errors.filter(Boolean), []);
  });
}

test("one handover serves the calls during it", async (t) => {
  const full = refuse(429, DENIED);
  const calls = [];
  const callAgain = (...request) => {
    calls.push(map.sync(FOR_EVER));
    full(...request);
  };
  const { map, token, requests } = await open(t, stay(EMPTY), full, callAgain, callAgain, stay(synced(1, "e-1")), LAST);
  token.mockImplementation(() => `claims ${calls.length}`);
  await map.sync(FOR_EVER);
  assert.equal(requests[4].headers.authorization, "Bearer claims 2");
  await Promise.all(calls);
});

test("a failed early token serves no later call", async (t) => {
  const full = refuse(429, DENIED);
  const calls = [];
  const callAgain = (...request) => {
    token.mockImplementationOnce(() => Promise.reject(new Error("down")));
    calls.push(map.sync(FOR_EVER));
    full(...request);
  };
  const freed = held("");
  const { map, token, requests } = await open(t, stay(EMPTY), full, callAgain, freed, stay(synced(1, "e-1")));
  calls.push(map.sync(FOR_EVER));
  await freed.opened;
  token.mockImplementation(() => "new claims");
  calls.push(map.sync(FOR_EVER));
  freed.write(synced(1, "e-1"));
  await Promise.all(calls);
  assert.equal(requests[4].headers.authorization, "Bearer new claims");
});

test("retries stay prompt during a handover", async (t) => {
  const { map, backoff } = await open(t, stay(EMPTY), ...Array(6).fill(refuse(429, DENIED)), stay(synced(1, "e-1")));
  t.mock.method(performance, "now", () => 0);
  retime(t, (delay) => delay);
  // This divides each backoff by 1,024, so that only backoffs are fractions of a millisecond.
  backoff.mockImplementation(() => 2 / 1024 - 1);
  await map.sync(FOR_EVER);
  const backoffs = setTimeout.mock.calls.map(({ arguments: [, delay] }) => delay).filter((delay) => delay < 1);
  assert.equal(Math.max(...backoffs) * 1024, 500);
});

test("sync reports a lasting lack of streams", async (t) => {
  const full = refuse(429, DENIED);
  const later = (...request) => {
    const now = performance.now() + 5000;
    t.mock.method(performance, "now", () => now);
    full(...request);
  };
  const { map } = await open(t, stay(EMPTY), full, full, later, stay(synced(1, "e-1")));
  await Promise.all([map.sync(FOR_EVER), until(map, () => map.error?.status === 429)]);
});

test("a new sync ends a successor's backoff", { timeout: 30_000 }, async (t) => {
  const { map } = await open(t, stay(EMPTY), BEHIND, stay(synced(1, "e-1")));
  const pauses = t.mock.method(Math, "random", () => 1).mock;
  stopTimers(t);
  const first = map.sync(FOR_EVER);
  await eventually(() => pauses.callCount() > 0);
  await Promise.all([first, map.sync(FOR_EVER)]);
});

test("a successor's timeout is reported", async (t) => {
  const { map, requests } = await open(t, stay(EMPTY), never, never);
  map.sync(FOR_EVER).catch(() => {});
  await requests[0].closed;
  const now = performance.now.bind(performance);
  t.mock.method(performance, "now", () => now() + 10_000);
  await until(map, () => /sends nothing/.test(map.error));
  assert.ok(requests.length <= 2);
});

test("closing a map closes its successor", async (t) => {
  const successor = held(":\n");
  const { map, requests } = await open(t, stay(EMPTY), successor);
  const call = map.sync(FOR_EVER);
  await successor.opened;
  map.close();
  await Promise.all([assert.rejects(call, /closed/), ...requests.map(({ closed }) => closed)]);
});

test("a hanging token is reported, repeated and awaited", async (t) => {
  fakePage(t);
  retime(t, (delay) => (delay === 5000 ? 1 : delay));
  const { map, token, requests } = await start(t, stay(EMPTY), stay(synced(1, "e-1")));
  const calls = [];
  token.mockImplementation(() => new Promise((resolve) => calls.push(resolve)));
  await until(map, () => /token function/.test(map.error));
  passTime(t, 2000);
  goOnline();
  passTime(t, 5000);
  const call = map.sync(FOR_EVER);
  assert.equal(calls.length, 3);
  token.mockImplementation(() => "token");
  calls[0]("late");
  await call;
  assert.deepEqual([map.error, requests[0].headers.authorization], [undefined, "Bearer late"]);
});

test("a first load keeps its rows across pauses", async (t) => {
  const hide = fakePage(t);
  const parse = t.mock.method(JSON, "parse").mock;
  const page = (from, to) => event("state", { entries: ROWS.slice(from, to) });
  const keeping = (send, rest) => (response, request) => send(hello() + keepAll(request) + rest)(response);
  const { map, asked } = await start(t, stay(hello() + page(0, 100)), ASK, keeping(cut, page(100, 150)), ASK, keeping(stay, page(150) + state(1)));
  await eventually(() => parse.calls.some(({ result }) => result?.entries));
  hide(true);
  await until(map, () => map.status === "paused");
  hide(false);
  await once(map, "status");
  assert.deepEqual([map.status, map.size], ["connecting", 0]);
  const [{ detail }] = await once(map, "change");
  assert.deepEqual(detail.entries, ROWS.map((row) => ({ ...row, revision: "1" })));
  assert.deepEqual(asked(), ["", "ask", "digests", "ask", "digests"]);
});

test("offers old rows after an unfinished state's last", async (t) => {
  const arrived = put(ROWS[100].key, "[]");
  const keeping = (response, request) => stay(hello() + keepAll(request) + state(2))(response);
  const { map } = await open(t, cut(FULL), ASK, cut(hello() + event("state", { entries: [arrived] })), ASK, keeping);
  const [{ detail }] = await once(map, "change");
  assert.deepEqual(detail.entries.map(({ key, value }) => put(key, value)), [arrived, ...ROWS.slice(101)]);
});

test("a state replaces a transaction that never fits", async (t) => {
  const half = cut(greet(2, {}, "e-1") + event("changes", { revision: "2", changes: [], more: true }) + EXPIRED);
  const older = cut(greet(0, { epoch: "e" }) + state(0));
  const { map, asked } = await open(t, cut(EMPTY), half, half, older, cut(hello() + state(2)), LAST);
  await until(map, () => map.bookmark === "e-9");
  assert.deepEqual(asked(), ["", "moved e-1", "moved e-1", "moved", "moved", "moved e-2"]);
});

test("online replaces a silent connection at once", async (t) => {
  fakePage(t);
  stopTimers(t);
  const { map, requests, token } = await open(t, stay(EMPTY), never, LAST);
  token.mockImplementation(() => Promise.reject(new Error("the provider is down")));
  await setImmediate();
  for (const count of [2, 3]) {
    passTime(t, 5000);
    goOnline();
    await eventually(() => requests.length === count);
  }
  await until(map, () => map.bookmark === "e-9");
});

test("a suspend replaces a silent connection", async (t) => {
  const { map } = await open(t, stay(EMPTY), LAST);
  await setImmediate();
  passTime(t, 5000);
  await until(map, () => map.bookmark === "e-9");
});

test("a failing provider brings no older token back", async (t) => {
  const { map, token, requests } = await open(t, stay(EMPTY), ASK, stay(synced(2) + state(2)));
  token.mockImplementation(() => Promise.reject(new Error("too many requests")));
  token.mockImplementationOnce(() => "newer");
  await map.sync(FOR_EVER);
  assert.equal(requests[2].headers.authorization, "Bearer newer");
});

test("a changed grant needs no provider", { timeout: 30_000 }, async (t) => {
  const running = held(EMPTY);
  const { map, token } = await open(t, running, LAST);
  token.mockImplementation(() => Promise.reject(new Error("the provider is down")));
  running.write(EXPIRED);
  await until(map, () => map.bookmark === "e-9" || map.error);
  assert.equal(map.error, undefined);
});

test("an unfinished state tries digests again", async (t) => {
  const lost = (response) => response.destroy();
  const half = cut(hello() + event("state", { entries: ROWS }) + EXPIRED);
  const { map, asked } = await start(t, half, ASK, lost, ASK, lost, half, stay(EMPTY));
  await map.ready;
  assert.deepEqual(asked().slice(-2), ["", "ask"]);
});

test("sync lets an arriving transaction finish", async (t) => {
  const parse = t.mock.method(JSON, "parse").mock;
  const running = held(EMPTY + event("changes", { revision: "2", changes: [], more: true }));
  const { map, asked } = await open(t, running, stay(synced(2, "e-2")));
  await eventually(() => parse.calls.some(({ result }) => result?.more));
  const call = map.sync(FOR_EVER);
  running.write(changes(2));
  await call;
  assert.deepEqual(asked(), ["", "true ask e-2"]);
});

test("an abandoned barrier blocks no map", { timeout: 30_000 }, async (t) => {
  stopTimers(t);
  const running = held(EMPTY);
  const successor = held(":\n");
  const { map } = await open(t, running, successor, LAST);
  await Promise.all([assert.rejects(map.sync({ timeout: 100 })), successor.opened]);
  running.write(EXPIRED);
  await until(map, () => map.bookmark === "e-9");
});
