// The barrier and digests, against a scripted server. tests/command/test_module.py compares digests with the real one's.

import assert from "node:assert/strict";
import { once } from "node:events";
import { test } from "node:test";

import { LiveMap, parseRow, watch } from "./kvwatch.js";
import { ASK, DENIED, EMPTY, FULL, LAST, ROWS, passTime } from "./scripted.js";
import { changes, cut, event, fakePage, greet, held, hello, keepAll, open, put, refuse, serve, state, stay, synced, until } from "./scripted.js";
import { sipHash } from "./src/siphash.js";

test("hashes the test vector of SipHash", () => {
  const counting = () => new DataView(Uint8Array.from({ length: 24 }, (_, nth) => nth).buffer);
  assert.deepEqual(sipHash(counting(), counting(), 15), [0x49be45e5 | 0, 0xa129ca61 | 0]);
});

test("even an empty map refuses an older state", async (t) => {
  const { map, asked } = await open(t, cut(hello()), cut(EMPTY), cut(event("end", { reason: "behind" })), LAST);
  await until(map, () => map.bookmark === "e-9");
  assert.deepEqual(asked(), ["", "", "moved e-1", "moved e-1"]);
});

test("kept rows keep their objects and their entries", async (t) => {
  const keeping = (response, request) => stay(greet(2, { keys: "new" }) + keepAll(request) + state(2, put("b/1", "1")))(response);
  const { map, asked, requests, backoff } = await open(t, cut(greet(1, { keys: "old" }) + state(1, ...ROWS)), ASK, keeping);
  const { rows } = map.table("a");
  const [{ detail }] = await once(map, "change");
  assert.deepEqual(detail.entries, [...ROWS, put("b/1", "1")].map((entry) => ({ ...entry, revision: "2" })));
  assert.equal(map.table("a").rows, rows);
  assert.deepEqual(asked(), ["", "moved ask e-1", "moved digests"]);
  assert.deepEqual([requests[2].method, requests[2].headers["kvwatch-module"], backoff.callCount()], ["POST", "1", 1]);
});

test("a kept row has its exact text", async (t) => {
  const texts = ['{"a":"é"}', '{"a":1.0}', '{"b":1,"7":2}', '{"a":9007199254740993}', '{"a":{"blob":""}}', '{"__proto__":1}', '{"toJSON":"x"}'];
  const rows = ROWS.map(({ key }, nth) => put(key, texts[nth % texts.length]));
  const keeping = (response, request) => stay(hello() + keepAll(request) + state(2))(response);
  const { url } = await serve(t, cut(hello() + state(1, ...rows)), ASK, keeping);
  const map = new LiveMap(url, { parse: parseRow });
  t.after(() => map.close());
  await map.ready;
  map.get(rows[0].key).a = "changed by the application";
  const [{ detail }] = await once(map, "change");
  assert.deepEqual(detail.entries, rows.map((row) => ({ ...row, revision: "2" })));
});

const drop = (response) => response.destroy();
for (const [name, failures] of Object.entries({
  "the server's refusal": [refuse(403, '{"error":"origin","message":"no"}')],
  "a proxy's refusal": [refuse(413, "<html>")],
  "a full quota": [refuse(429, DENIED)],
  "failed preflights": [drop, drop],
  "502 for each POST": Array(5).fill(refuse(502, "<html>")),
  "an unknown run": [stay(hello() + event("keep", { first: 0, last: 999 }) + state(2))],
})) {
  test(`loads a whole state after ${name}`, async (t) => {
    const { map, asked } = await open(t, cut(FULL), ...failures.flatMap((failure) => [ASK, failure]), LAST);
    await until(map, () => map.bookmark !== "e-1" || map.status === "closed");
    assert.deepEqual(asked(), ["", ...failures.flatMap(() => ["moved ask e-1", "moved digests"]), "moved e-1"]);
  });
}

test("keeps offering digests through a deployment", async (t) => {
  const failures = [drop, refuse(502, ""), refuse(503, ""), refuse(401, DENIED), cut(event("end", { reason: "behind" }))];
  const { map, asked } = await open(t, cut(FULL), ...failures.flatMap((failure) => [ASK, failure, failure]), ASK, LAST);
  await until(map, () => map.bookmark === "e-9");
  assert.deepEqual([asked().at(-1), map.size], ["moved digests", 0]);
});

test("backs off from endless requests for digests", async (t) => {
  const { map, backoff } = await open(t, cut(FULL), ASK, ASK, ASK, LAST);
  await until(map, () => map.bookmark === "e-9");
  assert.equal(backoff.callCount(), 3);
});

test("concurrent syncs share a request, and stay live", async (t) => {
  const { map, asked, backoff } = await open(t, stay(EMPTY), stay(synced(3, "e-1") + changes(2, put("a/1", "2")) + changes(3, put("a/1", "3"))));
  const onStatus = t.mock.fn();
  map.addEventListener("status", onStatus);
  const { getSnapshot } = map.table("a");
  const rows = await Promise.all([map.sync(), map.sync()].map((call) => call.then(() => getSnapshot().rows)));
  assert.deepEqual([rows, asked(), onStatus.mock.callCount(), backoff.callCount()], [[[3], [3]], ["", "true ask e-1"], 0, 0]);
});

test("a later sync waits for its own request", async (t) => {
  const slow = held(synced(2, "e-1"));
  const { map, asked } = await open(t, stay(EMPTY), slow, stay(synced(3, "e-2") + event("progress", {}, "e-3")));
  const first = map.sync().then(() => map.bookmark);
  await slow.opened;
  const second = map.sync().then(() => map.bookmark);
  slow.write(changes(2));
  assert.deepEqual([await first, await second, asked()], ["e-2", "e-3", ["", "true ask e-1", "true ask e-2"]]);
});

test("sync lets a state finish", async (t) => {
  const loading = held(synced(2));
  const { map, asked } = await open(t, cut(EMPTY), loading, stay(synced(2, "e-2")));
  await loading.opened;
  await Promise.all([map.sync(), loading.write(state(2))]);
  assert.deepEqual(asked(), ["", "moved e-1", "true ask e-2"]);
});

test("a confirmation ends with its connection", async (t) => {
  const { map } = await open(t, stay(EMPTY), cut(synced(2, "e-1")), LAST, stay(greet(9, { cannot_sync: "a standby" }, "e-9")));
  await assert.rejects(map.sync(), /a standby/);
});

test("a hidden page connects only for its sync", async (t) => {
  const hide = fakePage(t);
  const { map, requests } = await open(t, stay(EMPTY), stay(synced(2, "e-1") + changes(2, put("a/1", "2"))));
  hide(true);
  await requests[0].closed;
  await map.sync();
  await requests[1].closed;
  assert.deepEqual([map.get("a/1"), map.status], [2, "paused"]);
});

test("sync rejects with the reason", async (t) => {
  const { map } = await open(t, stay(EMPTY), stay(greet(1, { cannot_sync: "a standby" }, "e-1")), held());
  await assert.rejects(map.sync(), /a standby/);
  await assert.rejects(map.sync({ timeout: 1 }), { name: "TimeoutError" });
  assert.equal(map.status, "live");
  const pending = map.sync({ timeout: Infinity });
  map.close();
  await assert.rejects(pending, /closed/);
  await assert.rejects(map.sync(), /closed/);
});

test("a read that ignores its abort freezes nothing", async (t) => {
  const texts = [EMPTY, synced(1, "e-1")];
  t.mock.method(globalThis, "fetch", async () => {
    const body = new ReadableStream({ start: (stream) => stream.enqueue(Buffer.from(texts.shift())) });
    return new Response(body, { headers: { "content-type": "text/event-stream" } });
  });
  const map = new LiveMap("http://127.0.0.1");
  t.after(() => map.close());
  await map.ready;
  await map.sync();
  assert.deepEqual(texts, []);
});

const HOURS = 7_200_000;
for (const [name, late] of Object.entries({ buffers: {}, queue: { time: HOURS, age: 300_000 }, history: { time: HOURS, age: undefined } })) {
  test(`a backlog in the ${name} keeps its connection`, async (t) => {
    const fresh = { time: 0, age: 0, stale_after: 10_000 };
    const backlog = greet(1, { fresh }, "e-1") + event("progress", { fresh: { ...fresh, ...late } }, "e-1") + changes(2);
    const { url, requests } = await serve(t, stay(backlog), stay(backlog));
    const updates = watch(url);
    t.after(() => updates.return());
    await updates.next();
    const later = performance.now() + HOURS;
    t.mock.method(performance, "now", () => later);
    passTime(t, HOURS);
    await updates.next();
    assert.deepEqual([(await updates.next()).value.type, requests.length], ["changes", 1]);
  });
}
