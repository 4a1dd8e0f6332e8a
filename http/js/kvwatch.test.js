// The module against a scripted server. tests/ui runs it against the real one.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { text } from "node:stream/consumers";
import { test } from "node:test";

import { LiveMap, parseRow, watch } from "./kvwatch.js";

const event = (name, data, id) => `event: ${name}\n${id === undefined ? "" : `id: ${id}\n`}data: ${JSON.stringify(data)}\n\n`;
const hello = (id, heartbeat = 60_000) => event("hello", { version: 1, heartbeat }, id);
const put = (key, value) => ({ key, value });
const changes = (revision, ...changes) => event("changes", { revision: `${revision}`, changes }, `e-${revision}`);
const state = (revision, ...entries) => event("state", { entries }) + event("ready", { revision: `${revision}` }, `e-${revision}`);

const STREAM = { "content-type": "text/event-stream" };
const stay = (body) => (response) => response.writeHead(200, STREAM).write(body);
const cut = (body) => (response) => response.writeHead(200, STREAM).end(body);
const refuse = (status, body) => (response) => response.writeHead(status).end(body);

/** Answers each request with the next of `answers`, and records it. */
async function serve(t, ...answers) {
  const requests = [];
  const server = createServer(async (request, response) => {
    const { method, url, headers } = request;
    requests.push({ method, url, headers, body: await text(request), closed: once(response, "close") });
    answers.shift()(response);
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  t.after(() => server.close().closeAllConnections());
  const afters = () => requests.map(({ url }) => new URLSearchParams(url).get("after"));
  return { url: `http://127.0.0.1:${server.address().port}`, requests, afters };
}

async function take(count, updates) {
  const taken = [];
  for await (const update of updates) {
    if (taken.push(update) === count) {
      break;
    }
  }
  return taken;
}

test("delivers whole transactions wherever the stream is cut", async (t) => {
  const first = event("changes", { revision: "2", changes: [put("a", "世\n")], more: true });
  const stream = Buffer.from(first + event("unknown", {}) + changes(2, put("b", null)));
  const cutAt = async (length) => {
    const start = Buffer.concat([Buffer.from(hello("e-1")), stream.subarray(0, length)]);
    const { url, afters } = await serve(t, cut(start), stay(hello() + stream));
    const [, update] = await take(2, watch(url));
    assert.deepEqual(update, { type: "changes", bookmark: "e-2", revision: "2", changes: [put("a", "世\n"), put("b", null)] });
    assert.deepEqual(afters(), [null, "e-1"]);
  };
  await Promise.all(Array.from(stream.keys(), cutAt));
});

test("joins characters and lines that arrive byte by byte", async (t) => {
  const bytes = Buffer.from(`${hello()}: comment\n\n${changes(1, put("\u2028", "🔑"))}`.replaceAll("\n", "\r\n"));
  const body = ReadableStream.from(Array.from(bytes, (byte) => Uint8Array.of(byte)));
  t.mock.method(globalThis, "fetch", async () => new Response(body, { headers: STREAM }));
  const [update] = await take(1, watch("http://127.0.0.1"));
  assert.deepEqual(update.changes, [put("\u2028", "🔑")]);
});

test("reports a reset only with the new start", async (t) => {
  const reset = hello() + event("reset", { reason: "other_epoch" }, "");
  const lag = event("lagged", { heals: false }, "f-9");
  const { url, afters } = await serve(t, cut(reset), stay(reset + event("progress", {}, "f-1") + lag));
  assert.deepEqual(await take(2, watch(url, { after: "e-7" })), [
    { type: "reset", bookmark: "f-1", reason: "other_epoch" },
    { type: "reset", bookmark: "f-9", reason: "lagged" },
  ]);
  assert.deepEqual(afters(), ["e-7", "e-7"]);
});

test("reports merged changes, unless it follows the state", async (t) => {
  const stream = stay(hello("e-1") + event("lagged", { heals: true }) + changes(5) + changes(6));
  const { url } = await serve(t, stream, stream);
  const heads = async (state) => (await take(3, watch(url, { state }))).map((it) => `${it.type} ${it.bookmark}`);
  assert.deepEqual(await heads(false), ["progress e-1", "reset e-1", "changes e-5"]);
  assert.deepEqual(await heads(true), ["progress e-1", "changes e-5", "changes e-6"]);
});

test("starts anew when the server chooses other keys", async (t) => {
  const greet = (keys, id) => event("hello", { version: 1, heartbeat: 60_000, keys }, id);
  const [first, other] = [cut(greet("key=a", "e-1")), stay(greet("key=b", "e-1"))];
  const changing = await serve(t, first, other, stay(greet("key=b", "e-2")));
  assert.deepEqual((await take(2, watch(changing.url)))[1], { type: "reset", bookmark: "e-2", reason: "other_keys" });
  assert.deepEqual(changing.afters(), [null, "e-1", null]);

  const { url } = await serve(t, first, other, stay(greet("key=b") + state(2) + event("progress", {}, "e-3")));
  assert.deepEqual((await take(3, watch(url, { state: true }))).map(({ type }) => type), ["progress", "state", "progress"]);
});

test("retries after errors of a proxy and after silence", async (t) => {
  const { url, afters } = await serve(t, refuse(502, "<html>"), stay(hello("e-1", 20)), stay(hello() + changes(2)));
  const errors = [];
  await take(2, watch(url, { onStatus: (_, error) => error && errors.push(error.message) }));
  assert.match(errors.join("\n"), /status 502.*\n.*two heartbeats/);
  assert.deepEqual(afters(), [null, null, "e-1"]);
});

test("throws refusals that a retry cannot fix", async (t) => {
  const { url } = await serve(t, refuse(403, '{"error":"forbidden","message":"not these"}'), refuse(200, "<html>"));
  await assert.rejects(take(1, watch(url)), { name: "RefusedError", status: 403, code: "forbidden", message: "not these" });
  await assert.rejects(new LiveMap(url).ready, /is it a kvwatch server/);
  await assert.rejects(take(1, watch(url, { key: [] })), RangeError);
  await assert.rejects(take(1, watch("localhost:8080")), TypeError);
});

test("gets a new token for each connection", async (t) => {
  const expired = cut(hello("e-1") + event("end", { reason: "expired" }));
  const { url, requests } = await serve(t, expired, refuse(401), refuse(401));
  let tokens = 0;
  await assert.rejects(take(2, watch(url, { token: async () => `t${++tokens}` })), { status: 401 });
  assert.deepEqual(requests.map(({ headers }) => headers.authorization), ["Bearer t1", "Bearer t2", "Bearer t3"]);
});

test("ends while it waits for a token", async () => {
  const closer = new AbortController();
  const token = () => new Promise(() => setImmediate(() => closer.abort()));
  assert.deepEqual(await take(1, watch("http://127.0.0.1", { token, signal: closer.signal })), []);
});

test("encodes selectors, and posts long lists", async (t) => {
  const { url, requests } = await serve(t, stay(hello("e-1")), stay(hello("e-1")));
  await take(1, watch(`${url}/feed/`, { key: ["a b+&", Uint8Array.of(0, 255)], range: { from: "c", to: "d" } }));
  assert.equal(requests[0].url, "/feed/v1/watch?key=a%20b%2B%26&key=%00%ff&from=c&to=d&state=false&prev=false");
  await requests[0].closed;
  const key = Array.from({ length: 500 }, (_, nth) => `key/${nth}`);
  await take(1, watch(url, { key }));
  assert.deepEqual([requests[1].method, new URLSearchParams(requests[1].body).getAll("key")], ["POST", key]);
});

test("a map swaps in only whole states", async (t) => {
  const reset = hello() + event("reset", { reason: "rolled_back" }, "");
  const { url } = await serve(
    t,
    cut(hello() + state(1, put("a", "1"), { key64: "/w==", value64: "gA==" }) + changes(2, put("a", null))),
    cut(reset + event("state", { entries: [put("half", "1")] })),
    stay(reset + state(1, put("b", "2"))),
  );
  const map = new LiveMap(url);
  t.after(() => map.close());
  const seen = [];
  map.addEventListener("change", () => seen.push([map.size, map.get(Uint8Array.of(255))]));
  while (!map.has("b")) {
    await once(map, "change");
  }
  assert.deepEqual(seen, [[2, Uint8Array.of(128)], [1, Uint8Array.of(128)], [1, undefined]]);
  assert.deepEqual([[...map], map.get(Uint8Array.of(98)), map.status], [[["b", "2"]], "2", "live"]);
});

test("a failed parse leaves no half transaction", async (t) => {
  const { url } = await serve(t, stay(hello() + state(1, put("a", "1")) + changes(2, put("a", "2"), put("b", "{"))));
  const map = new LiveMap(url, { parse: JSON.parse });
  while (map.status !== "closed") {
    await once(map, "status");
  }
  assert.deepEqual([[...map], map.bookmark, map.error.name], [[["a", 1]], "e-1", "SyntaxError"]);
});

test("a hidden page disconnects, and resumes when shown", async (t) => {
  const page = (globalThis.document = new EventTarget());
  t.after(() => delete globalThis.document);
  const hide = (hidden) => Object.assign(page, { hidden }).dispatchEvent(new Event("visibilitychange"));
  const { url, requests, afters } = await serve(t, stay(hello() + state(1)), stay(hello() + changes(2, put("a", "1"))));
  const map = new LiveMap(url);
  await map.ready;
  hide(true);
  await requests[0].closed;
  assert.equal(map.status, "paused");
  hide(false);
  await once(map, "change");
  assert.deepEqual(afters(), [null, "e-1"]);
  map.close();
  await requests[1].closed;
});

test("parses rows without loss", () => {
  const row = String.raw`{"id":-9007199254740993,"n":7,"r":1e300,"t":"\"9007199254740993","b":{"blob":"AP8="},"i":{"real":"-inf"},"z":null}`;
  const expected = { id: -9007199254740993n, n: 7, r: 1e300, t: '"9007199254740993', b: Uint8Array.of(0, 255), i: -Infinity, z: null };
  assert.deepEqual(parseRow(row), expected);
  const long = '"\n'.repeat(500_000);
  assert.equal(parseRow(JSON.stringify({ long })).long, long);
});
