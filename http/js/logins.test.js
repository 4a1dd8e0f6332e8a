// Tokens that change, fail or come late.

import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate } from "node:timers/promises";

import { ASK, DENIED, EMPTY, FULL, LAST, eventually, passTime, stopTimers, tokensOf } from "./scripted.js";
import { changes, cut, event, greet, held, open, parametersOf, put, refuse, start, state, stay, synced, until } from "./scripted.js";
import { Tokens } from "./src/tokens.js";

const FOR_EVER = { timeout: Infinity };
const VISIT = greet(1, { visitor: true }) + state(1);
const FULL_SERVER = refuse(429, DENIED);
const down = () => Promise.reject(new Error("the provider is down"));

test("sync outlasts a token function that throws once", async (t) => {
  const { map, token, requests } = await open(t, stay(EMPTY), ASK, stay(synced(2) + state(2, put("new/1", "1"))));
  token.mockImplementation(() => "new tenant");
  token.mockImplementationOnce(down);
  await map.sync(FOR_EVER);
  assert.deepEqual([tokensOf(requests), map.size], [["token", "new tenant", "new tenant"], 1]);
});

test("a map stays live without its provider", async (t) => {
  const running = held(EMPTY);
  const { map, token, asked } = await open(t, running, stay(synced(3, "e-2") + changes(3)));
  token.mockImplementation(down);
  const call = map.sync(FOR_EVER);
  await eventually(() => token.callCount() > 3);
  running.write(changes(2) + event("end", { reason: "expired" }));
  await until(map, () => map.bookmark === "e-3");
  await assert.rejects(map.sync({ timeout: 1 }), { name: "TimeoutError" });
  assert.deepEqual([map.status, map.error, asked()], ["live", undefined, ["", "moved e-2"]]);
  map.close();
  await assert.rejects(call, /closed/);
});

test("two overlapping syncs wait for two tokens", async (t) => {
  stopTimers(t);
  const { map, token } = await open(t, stay(EMPTY), stay(synced(1, "e-1")), stay(synced(1, "e-1")));
  const now = Date.now();
  t.mock.method(Date, "now", () => now);
  const monotonic = t.mock.method(performance, "now", () => 0).mock;
  let deliver;
  token.mockImplementationOnce(() => new Promise((resolve) => (deliver = resolve)));
  const first = map.sync(FOR_EVER);
  await eventually(() => deliver);
  passTime(t, 4000);
  monotonic.mockImplementation(() => 4000);
  const second = map.sync(FOR_EVER);
  assert.equal(token.callCount(), 2);
  deliver("slow");
  await Promise.all([first, second]);
  assert.equal(token.callCount(), 3);
});

const RESET = event("reset", { reason: "new_window" }) + event("end", { reason: "digests" });
const SYNCED = Array(3).fill(stay(synced(1) + state(1)));

/** Opens a map that offers digests. Its token function then waits for the test to call `deliveries`. */
async function openSlow(t, ...answers) {
  const opened = await open(t, stay(FULL), ...answers);
  await opened.map.select("a");
  const deliveries = [];
  opened.token.mockImplementation(() => new Promise((resolve) => deliveries.push(resolve)));
  t.mock.method(performance, "now", () => 0);
  const call = opened.map.sync(FOR_EVER);
  await eventually(() => deliveries.length);
  return { ...opened, deliveries, call };
}

test("one slow token serves sync across resets", async (t) => {
  const [running, reloading] = [held(FULL), held(":\n")];
  const { requests, deliveries, call } = await openSlow(t, running, stay(FULL + RESET), reloading, ...SYNCED);
  running.write(RESET);
  await reloading.opened;
  assert.equal(deliveries.length, 1);
  deliveries[0]("late");
  reloading.write(FULL);
  await call;
  assert.deepEqual([tokensOf(requests)[4], deliveries.length], ["late", 1]);
});

test("overlapping calls build no queue at the provider", async () => {
  const deliveries = [];
  const syncs = Object.assign(new EventTarget(), { count: 1, hasCallUpTo: () => true });
  const tokens = new Tokens({ token: () => new Promise((resolve) => deliveries.push(resolve)) }, syncs);
  const { signal } = new AbortController();
  const overlapping = [tokens.prefetch(), tokens.next(signal)];
  deliveries[0]("first");
  await Promise.all(overlapping);
  syncs.count++;
  const next = tokens.forSync(signal);
  deliveries[1]("second");
  assert.deepEqual([(await next).token, deliveries.length], ["second", 2]);
});

test("a shared call is repeated once overdue", async (t) => {
  t.mock.timers.enable({ apis: ["setTimeout"] });
  const now = t.mock.method(performance, "now", () => 0).mock;
  const token = t.mock.fn(() => new Promise(() => {}));
  const tokens = new Tokens({ token }, Object.assign(new EventTarget(), { count: 1, hasCallUpTo: () => true }));
  tokens.prefetch();
  now.mockImplementation(() => 4500);
  tokens.forSync(new AbortController().signal);
  assert.equal(token.mock.callCount(), 1);
  now.mockImplementation(() => 5000);
  t.mock.timers.tick(500);
  assert.equal(token.mock.callCount(), 2);
});

test("a call in the provider's queue is not overdue", async (t) => {
  t.mock.timers.enable({ apis: ["setTimeout"] });
  const now = t.mock.method(performance, "now", () => 0).mock;
  const deliveries = [];
  const syncs = Object.assign(new EventTarget(), { count: 1, hasCallUpTo: () => true });
  const tokens = new Tokens({ token: () => new Promise((resolve) => deliveries.push(resolve)) }, syncs);
  const { signal } = new AbortController();
  const overlapping = [tokens.prefetch(), tokens.next(signal)];
  now.mockImplementation(() => 4000);
  deliveries[0]("first");
  await Promise.all(overlapping);
  const queued = tokens.forSync(signal);
  now.mockImplementation(() => 8000);
  t.mock.timers.tick(4000);
  deliveries[1]("second");
  assert.deepEqual([(await queued).token, deliveries.length], ["second", 2]);
});

test("an early token replaces no working stream", async (t) => {
  const running = held(FULL);
  const { map, requests, deliveries, call } = await openSlow(t, running, stay(synced(1, "e-1")), ...SYNCED);
  running.write(event("end", { reason: "expired" }));
  await eventually(() => deliveries[1]);
  deliveries[0]("first");
  await call;
  const later = map.sync(FOR_EVER);
  await eventually(() => deliveries[2]);
  deliveries[1]("early");
  await setImmediate();
  deliveries[2]("late");
  await later;
  assert.ok(!tokensOf(requests).includes("early"));
});

test("a reset reuses no refused token", async (t) => {
  const running = held(FULL);
  const { requests, deliveries, call } = await openSlow(t, running, refuse(401, DENIED), stay(FULL), ...SYNCED);
  deliveries[0]("bad");
  await eventually(() => deliveries[1]);
  running.write(RESET);
  await eventually(() => requests[3]);
  deliveries[1]("good");
  assert.equal(tokensOf(requests)[3], "token");
  await call;
  assert.equal(tokensOf(requests)[4], "good");
});

test("a handover without a token asks for another", async (t) => {
  const calls = [];
  const callAgain = (...request) => {
    token.mockImplementationOnce(() => null);
    calls.push(map.sync(FOR_EVER));
    FULL_SERVER(...request);
  };
  const { map, token, requests } = await open(t, stay(EMPTY), FULL_SERVER, callAgain, refuse(401, DENIED), ...SYNCED);
  token.mockImplementation(() => "new");
  await map.sync(FOR_EVER);
  await Promise.all(calls);
  assert.deepEqual(tokensOf(requests).slice(0, 5), ["token", "new", "new", undefined, "new"]);
});

test("sync sends no request without the user's token", async (t) => {
  const { map, token, requests } = await open(t, stay(EMPTY), stay(synced(1, "e-1")));
  token.mockImplementation(() => "new");
  token.mockImplementationOnce(() => null);
  await map.sync(FOR_EVER);
  assert.deepEqual(tokensOf(requests), ["token", "new"]);
});

test("a call from before a refusal keeps it", async () => {
  const deliveries = [];
  const tokens = new Tokens({ token: () => new Promise((resolve) => deliveries.push(resolve)) });
  const { signal } = new AbortController();
  const early = tokens.prefetch();
  const next = tokens.next(signal);
  deliveries[0]("cached");
  await Promise.all([early, next]);
  tokens.refuse();
  deliveries[1]("cached");
  await setImmediate();
  assert.ok(tokens.isRefused);
});

test("a login outlasts the visitor's closed stream", async (t) => {
  const { map, token } = await start(t, stay(VISIT), FULL_SERVER, LAST);
  token.mockImplementation(() => null);
  await map.ready;
  const errors = [];
  map.addEventListener("status", () => errors.push(map.error));
  token.mockImplementation(() => "user");
  await until(map, () => map.bookmark === "e-9");
  assert.deepEqual(errors.filter(Boolean), []);
});

test("a visitor's map notices a login, despite hangs", async (t) => {
  const { map, token, requests } = await start(t, stay(VISIT), LAST);
  token.mockImplementation(() => null);
  await map.ready;
  await eventually(() => token.callCount() > 3);
  token.mockImplementationOnce(() => {
    const now = performance.now.bind(performance);
    t.mock.method(performance, "now", () => now() + 5000);
    return new Promise(() => {});
  });
  token.mockImplementation(() => "ann");
  await until(map, () => map.bookmark === "e-9");
  assert.deepEqual(tokensOf(requests), [undefined, "ann"]);
});

test("a visitor's sync asks for a token", async (t) => {
  stopTimers(t);
  const { map, token, requests, backoff } = await start(t, stay(VISIT), stay(synced(1, "e-1")));
  backoff.mockImplementation(() => 1);
  token.mockImplementationOnce(() => null);
  await map.ready;
  await map.sync(FOR_EVER);
  assert.deepEqual(tokensOf(requests), [undefined, "token"]);
});

test("a missing token makes no user a visitor", async (t) => {
  const running = held(EMPTY);
  const { map, token, requests } = await open(t, running, refuse(401, DENIED), LAST);
  token.mockImplementationOnce(() => null);
  running.write(event("end", { reason: "expired" }));
  await until(map, () => map.bookmark === "e-9");
  assert.deepEqual(requests.map((request) => parametersOf(request)._visitor), [undefined, "false", undefined]);
});

test("a token that a proxy drops is reported", async (t) => {
  const { map } = await start(t, stay(VISIT), held());
  await until(map, () => /Authorization/.test(map.error));
  assert.equal(map.bookmark, undefined);
});

test("a waiting sync skips only one backoff", async (t) => {
  const expired = event("end", { reason: "expired" });
  const running = held(EMPTY);
  const last = held();
  const { map, token, backoff } = await open(t, running, cut(expired), cut(expired), last);
  token.mockImplementation(down);
  token.mockImplementationOnce(() => new Promise(() => {}));
  map.sync(FOR_EVER).catch(() => {});
  await eventually(() => token.callCount() === 2);
  running.write(expired);
  await last.opened;
  assert.ok(backoff.callCount() >= 2);
});
