// The module against a scripted server. tests/command runs it against the real one.

import assert from "node:assert/strict";
import { once } from "node:events";
import { test } from "node:test";
import { inspect } from "node:util";

import { LiveMap, parseRow, watch } from "./kvwatch.js";
import { DENIED, STREAM, changes, cut, event, hello, put, refuse, serve, state, stay } from "./scripted.js";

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

test("reads streams by the standard, in any pieces", async (t) => {
  const lines = [
    "\ufeffevent:hello\rdata:{\"heartbeat\":60000}\r\r",
    "event: end\n\ndata: no name\n\n",
    ": note\nid:e-1\n\n",
    "event\nevent:changes\nid: e-\u00009\nunknown: x\nID: e-8\n",
    'data:{"revision":"1",\r\ndata\r\ndata: "changes":[{"key":"a","value":"1"}]}\r\r',
    // A proxy that writes events anew repeats the last id.
    event("changes", { revision: "2", changes: [put("b", "2")], more: true }, "e-1") + changes(2, put("c", "2")),
  ];
  const bytes = Buffer.from(lines.join(""));
  const onStatus = (_, error) => assert.ifError(error);
  for (const size of [1, 2, 3, bytes.length]) {
    const pieces = Array.from({ length: bytes.length }, (_, nth) => [bytes.subarray(nth * size, (nth + 1) * size), new Uint8Array()]);
    t.mock.method(globalThis, "fetch", async () => new Response(ReadableStream.from(pieces.flat()), { headers: STREAM }));
    assert.deepEqual(await take(2, watch("http://127.0.0.1", { onStatus })), [
      { type: "changes", bookmark: "e-1", revision: "1", changes: [put("a", "1")] },
      { type: "changes", bookmark: "e-2", revision: "2", changes: [put("b", "2"), put("c", "2")] },
    ]);
    t.mock.restoreAll();
  }
});

test("reads media types by the standard", async (t) => {
  const open = async (type) => {
    const { url } = await serve(t, (response) => response.writeHead(200, { "content-type": type }).write(hello("e-1")));
    return take(1, watch(url));
  };
  for (const type of ["Text/Event-Stream", 'text/event-stream\t ; Charset="UTF-8"', "text/event-stream;"]) {
    assert.equal((await open(type)).length, 1);
  }
  for (const type of ["text/event-streams", "text/plain; was=text/event-stream"]) {
    await assert.rejects(open(type), { name: "RefusedError" });
  }
});

test("once it has worked, only the server's own refusal is final", async (t) => {
  const outlast = async (answer) => {
    const { url } = await serve(t, cut(hello() + state(1)), answer, cut(hello("e-1") + changes(2, put("a", "1"))), refuse(401, DENIED));
    const map = new LiveMap(url);
    while (map.status !== "closed") {
      await once(map, "status");
    }
    assert.deepEqual([map.get("a"), map.error.code], ["1", "denied"]);
  };
  const pages = [200, 400, 401, 403, 404, 429].map((status) => refuse(status, "<html>"));
  const json = [refuse(403, '{"error":"Forbidden","message":"no"}'), refuse(404, '{"error":"forbidden","message":"no"}'), refuse(403, "null")];
  await Promise.all([...pages, ...json, refuse(503, DENIED)].map(outlast));
});

test("errors and warnings repeat no secret", async (t) => {
  const warn = t.mock.method(console, "warn", () => {});
  const echo = (error) => (response) => response.writeHead(403).end(JSON.stringify({ error, message: response.req.url }));
  const redirect = (response) => response.writeHead(301, { location: `http://[${response.req.url}` }).end();
  const { url } = await serve(t, refuse(404, "<html>"), echo("Forbidden"), echo("forbidden"), redirect);
  const host = new URL(url).host;
  const onStatus = (_, error) => assert.ifError(error);
  const isSilent = (error) => !inspect(error, { depth: 9 }).includes("s3cret");
  const served = Array.from({ length: 4 }, () => `${url}/s3cret`);
  for (const secret of [...served, `${url}?password=s3cret`, `${host}/s3cret`, `u:s3cret@${host}`, `http://u:s3cret@${host}`, "http://u:s3cret@"]) {
    await assert.rejects(take(1, watch(secret, { onStatus })), isSilent);
  }
  await assert.rejects(take(1, watch(url, { token: "s3cret\nline", onStatus })), isSilent);
  assert.ok(isSilent(warn.mock.calls.map((call) => call.arguments)));
});

test("warns about input that selects nothing, and continues", async (t) => {
  const warn = t.mock.method(console, "warn", () => {});
  const warnings = async (options) => {
    const { url } = await serve(t, stay(hello() + state(1)));
    const map = new LiveMap(url, options);
    await map.ready;
    map.close();
    const text = warn.mock.calls.map((call) => call.arguments).join("\n");
    warn.mock.resetCalls();
    return text;
  };
  assert.match(await warnings({ table: "t", where: { id: undefined } }), /"id".*undefined/);
  assert.match(await warnings({ range: ["a", "b"] }), /from/);
  assert.match(await warnings({ prefix: 7 }), /string/);
  assert.equal(await warnings({ prefix: "a", key: [Uint8Array.of(1)], range: { from: "" }, parse: String }), "");
});

test("refuses unknown options and empty selectors", async (t) => {
  const { url, requests } = await serve(t, stay(hello() + state(1)));
  const map = new LiveMap(url, { table: undefined, filter: undefined, token: null, prefix: "" });
  t.after(() => map.close());
  await map.ready;
  const unknown = [{ filter: { id: 1 } }, { tabel: "a" }, { getToken: () => "token" }];
  for (const options of [...unknown, { table: null }, { table: "" }, { where: null, table: "a" }, { key: null }, { range: null }, { last: null, table: "a" }]) {
    const mistake = { name: "TypeError", message: new RegExp(`"${Object.keys(options)[0]}".*key, prefix, range, table, where`) };
    assert.throws(() => new LiveMap(url, options).close(), mistake);
    await assert.rejects(take(1, watch(url, options)), mistake);
    await assert.rejects(map.select({ prefix: "a", ...options }), mistake);
  }
  assert.throws(() => new LiveMap(url, { after: "e-1" }).close(), /"after".*token.*typed/);
  assert.deepEqual([requests.length, map.status], [1, "live"]);
});

test("refuses a query in the URL", async (t) => {
  const { url, requests } = await serve(t, stay(hello() + state(1)), stay(hello() + state(1)));
  const mistake = { name: "TypeError", message: /query.*key, prefix, range, table, where/ };
  for (const withQuery of [`${url}?prefix=a`, new URL(`${url}/feed?user_id=7`)]) {
    assert.throws(() => new LiveMap(withQuery).close(), mistake);
    await assert.rejects(take(1, watch(withQuery)), mistake);
  }
  assert.equal(requests.length, 0);
  // The page's own address is no attempt to select rows.
  globalThis.location = new URL(`${url}/?code=1#top`);
  t.after(() => delete globalThis.location);
  assert.throws(() => new LiveMap("/feed?code=1").close(), mistake);
  for (const own of ["", globalThis.location.href]) {
    const map = new LiveMap(own);
    t.after(() => map.close());
    await map.ready;
  }
});

test("refuses where without a table", async (t) => {
  const { url, requests } = await serve(t, ...Array(3).fill(stay(hello() + state(1))));
  const mistake = { name: "TypeError", message: /"where" needs a table/ };
  const where = { id: 1 };
  const [refused, map] = [new LiveMap(url, { table: undefined, where }), new LiveMap(url)];
  t.after(() => [refused, map].forEach((opened) => opened.close()));
  await assert.rejects(refused.ready, mistake);
  await assert.rejects(take(1, watch(url, { where, state: true })), mistake);
  await map.ready;
  await assert.rejects(map.select({ prefix: "a", where }), mistake);
  assert.deepEqual([refused.status, map.status, requests.length], ["closed", "live", 1]);
});

test("ignores options that are undefined", async (t) => {
  const { url, requests } = await serve(t, ...Array(2).fill(stay(hello() + state(1))));
  const unset = { table: undefined, where: undefined, last: undefined };
  const map = new LiveMap(url, unset);
  t.after(() => map.close());
  await map.ready;
  await map.select({ ...unset, prefix: "a" });
  assert.deepEqual(requests.map((request) => /rows=|prefix=a/.exec(request.url)?.[0]), [undefined, "prefix=a"]);
});

test("names rows by their table and columns", async (t) => {
  const asked = async (options) => {
    const { url, requests } = await serve(t, stay(hello("e-1")));
    await take(1, watch(url, options));
    const query = new URL(requests[0].url, url).searchParams;
    return [...query.getAll("rows"), ...query.getAll("prefix")];
  };
  const where = [{ team: "a&b", user: 2n ** 60n }, { user: undefined }];
  assert.deepEqual(await asked({ table: "todos", where, key: "long".repeat(1000) }), [
    '{"table":"todos","where":{"team":"a&b","user":1152921504606846976}}',
    '{"table":"todos","where":{"user":null}}',
  ]);
  assert.deepEqual(await asked({ table: "a/b" }), ["a%2Fb/"]);
  await assert.rejects(asked({ table: "todos", where: [] }), RangeError);
  await assert.rejects(asked({ table: ["a", "b"] }), /one name/);
});

test("a resumed map is live only with its backlog", async (t) => {
  const resumed = event("hello", { version: 1, heartbeat: 60_000, revision: "4" }, "e-1");
  const backlog = changes(2, put("a", "2")) + changes(3, put("a", "3")) + event("progress", { revision: "4" }, "e-4");
  const { url } = await serve(t, cut(hello() + state(1, put("a", "1"))), stay(resumed + backlog));
  const map = new LiveMap(url);
  t.after(() => map.close());
  const seen = [];
  map.addEventListener("status", () => seen.push([map.status, map.bookmark]));
  while (seen.length < 3) {
    await once(map, "status");
  }
  assert.deepEqual(seen, [["live", "e-1"], ["connecting", "e-1"], ["live", "e-4"]]);
});

test("a map turns stale while it catches up", async (t) => {
  const resumed = event("hello", { version: 1, heartbeat: 60_000, revision: "4" }, "e-1");
  const { url } = await serve(t, cut(hello() + state(1)), stay(resumed + event("status", { stale: true })));
  const map = new LiveMap(url);
  t.after(() => map.close());
  while (map.status !== "stale") {
    await once(map, "status");
  }
  assert.equal(map.bookmark, "e-1");
});

test("a map is live only with its state", async (t) => {
  const { url } = await serve(t, cut(hello()), stay(hello() + state(1, put("a", "1"))));
  const map = new LiveMap(url);
  t.after(() => map.close());
  const seen = [];
  map.addEventListener("status", () => seen.push([map.status, map.size]));
  await map.ready;
  assert.deepEqual(seen, [["connecting", 0], ["live", 1]]);
});

test("a map shows when the server's source is unreachable", async (t) => {
  const stale = event("hello", { version: 1, heartbeat: 60_000, stale: true });
  const { url } = await serve(t, stay(stale + state(1) + event("status", { stale: false }) + event("status", { stale: true }) + changes(2, put("a", "1"))));
  const map = new LiveMap(url);
  t.after(() => map.close());
  const seen = [];
  map.addEventListener("status", () => seen.push(map.status));
  while (!map.has("a")) {
    await once(map, "change");
  }
  assert.deepEqual(seen, ["stale", "live", "stale"]);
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

const EXPIRED = event("end", { reason: "expired" });

/** Follows a map until it has the key "last" or is closed, and returns each status with its error's code or message. */
async function statusesOf(url, options) {
  const map = new LiveMap(url, options);
  const seen = [];
  map.addEventListener("status", () => seen.push([map.status, map.error?.code ?? map.error?.message].join(" ").trim()));
  await new Promise((resolve) => {
    map.addEventListener("change", () => map.has("last") && resolve());
    map.addEventListener("status", () => map.status === "closed" && resolve());
  });
  const statuses = [...seen];
  map.close();
  return statuses;
}

test("asks again after each refused token", async (t) => {
  t.mock.method(Math, "random", () => 0);
  const [denied, last] = [refuse(401, DENIED), stay(hello() + state(2, put("last", "")))];
  const { url, requests } = await serve(t, denied, denied, denied, cut(hello() + state(1) + EXPIRED), last);
  const tokens = [null, "old", "old", "new", "newer"];
  const refusals = [];
  const token = async (last) => tokens[refusals.push(last?.refused) - 1];
  assert.deepEqual(await statusesOf(url, { token }), [...Array(3).fill("connecting denied"), "live", "connecting", "live"]);
  assert.deepEqual(refusals, [false, false, true, true, false]);
  assert.deepEqual(requests.map(({ headers }) => headers.authorization ?? null), tokens.map((token) => token && `Bearer ${token}`));
});

test("asks for few refreshes that do not help", async (t) => {
  // This leaves no backoff.
  t.mock.method(Math, "random", () => -1);
  const refusals = [];
  t.mock.method(performance, "now", () => (refusals.length < 6 ? 0 : 60_000));
  const { url } = await serve(t, ...Array(7).fill(refuse(401, DENIED)), stay(hello("e-1")));
  await take(1, watch(url, { token: ({ refused }) => `t${refusals.push(refused)}` }));
  assert.deepEqual(refusals, [false, true, true, true, false, false, true, false]);
});

test("a renewal sets an error only if it fails", async (t) => {
  t.mock.method(Math, "random", () => 0);
  const greet = (keys) => event("hello", { version: 1, heartbeat: 60_000, keys });
  const last = (keys) => stay(greet(keys) + state(2, put("last", "")));
  const renew = async (token, expected, ...answers) => {
    const { url } = await serve(t, cut(greet("a") + state(1) + EXPIRED), ...answers);
    assert.deepEqual(await statusesOf(url, { token }), ["live", "connecting", ...expected]);
  };
  const denied = refuse(401, DENIED);
  await Promise.all([
    renew("fixed", ["live"], last("a")),
    renew("fixed", ["closed denied"], denied),
    renew(() => "new", ["live"], last("b"), last("b")),
    renew(() => "cached", ["live"], denied, last("a")),
    renew(() => "late", ["connecting denied", "live"], denied, denied, last("a")),
  ]);
});

test("names the size of a token that proxies refuse", async (t) => {
  const { url } = await serve(t, refuse(400, "<html>"), (response) => response.destroy(), refuse(400, "<html>"));
  const open = (size) => take(1, watch(url, { token: "t".repeat(size), onStatus: (_, error) => assert.ifError(error) }));
  await assert.rejects(open(9000), /status 400.*9000 bytes/);
  await assert.rejects(open(9000), /unreachable.*9000 bytes/);
  await assert.rejects(open(900), /is it a kvwatch server/);
});

test("a resumed watch is live only after its backlog", async (t) => {
  const resume = async (revision, backlog) => {
    const { url } = await serve(t, stay(event("hello", { heartbeat: 60_000, revision }, "e-1") + backlog + changes(9)));
    const seen = [];
    for await (const { type, revision } of watch(url, { after: "e-1", onStatus: (status) => seen.push(status) })) {
      if (revision === "9") {
        return seen;
      }
      seen.push(revision ?? type);
    }
  };
  assert.deepEqual(await resume("3", changes(2) + changes(3)), ["progress", "2", "3", "live"]);
  assert.deepEqual(await resume("3", changes(2) + event("progress", {}, "e-3")), ["progress", "2", "live", "progress"]);
  assert.deepEqual(await resume("1", ""), ["live", "progress"]);
});

test("a snapshot changes only with the map", async (t) => {
  let stream;
  const { url } = await serve(t, (response) => stay(hello() + state(1, put("a", "[1]"), put("b", "[2]")))((stream = response)));
  const map = new LiveMap(url, { parse: JSON.parse });
  t.after(() => map.close());
  const { subscribe, getSnapshot } = map;
  const seen = new Set([getSnapshot()]);
  const unsubscribe = subscribe(() => seen.add(getSnapshot()));
  await map.ready;
  stream.write(changes(2, put("b", null)) + event("progress", {}, "e-3") + event("status", { stale: true }));
  await once(map, "status");
  unsubscribe();
  map.close();
  assert.deepEqual([...seen].map(({ status, values }) => `${status} ${values}`), ["connecting ", "live 1,2", "live 1", "stale 1"]);
  const [, first, second, stale] = seen;
  assert.equal(first.values[0], second.values[0]);
  assert.equal(second.values, stale.values);
  assert.deepEqual([stale.entries, [...map.values()], getSnapshot().status], [[["a", [1]]], [[1]], "closed"]);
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

test("parses a row with 11 MB of JSON in a column", () => {
  const json = JSON.stringify(Array.from({ length: 2_750_000 }, () => "a"));
  const row = parseRow(`{"json":${JSON.stringify(json)},"end":"\\\\","id":9007199254740993}`);
  assert.deepEqual([row.json === json, row.end, row.id], [true, "\\", 9007199254740993n]);
});

const HOUR = 3_600_000;
const proof = (age, time = 0) => ({ fresh: { time, age, stale_after: HOUR } });
const provenHello = (id) => event("hello", { version: 1, heartbeat: 60_000, revision: "1", ...proof(0) }, id);

test("a map is stale while its proof has expired", { timeout: 60_000 }, async (t) => {
  let stream;
  const { url, requests } = await serve(t, (response) => stay(provenHello() + state(1))((stream = response)));
  const map = new LiveMap(url);
  t.after(() => map.close());
  await map.ready;
  assert.deepEqual([map.status, map.freshness.staleAfter], ["live", HOUR]);
  // The first proof expires without another event, and the last event withdraws the proof.
  for (const [fields, status] of [[proof(HOUR - 100, HOUR), "stale"], [proof(0), "live"], [proof(HOUR), "stale"], [{}, "live"]]) {
    stream.write(event("progress", { revision: "1", ...fields }, "e-1"));
    await once(map, "status");
    assert.deepEqual([map.status, map.freshness?.age > HOUR], [status, status === "stale"]);
  }
  assert.deepEqual([map.freshness, requests.length], [undefined, 1]);
});

test("sets its clock again after a suspend", { timeout: 60_000 }, async (t) => {
  const first = provenHello("e-1") + event("progress", proof(0), "e-1");
  const { url, afters } = await serve(t, stay(first), stay(provenHello("e-1")));
  const statuses = [];
  const updates = watch(url, { onStatus: (status) => statuses.at(-1) === status || statuses.push(status) });
  await updates.next();
  const { now } = Date;
  t.mock.method(Date, "now", () => now() + 2 * HOUR);
  await take(2, updates);
  assert.deepEqual(statuses, ["live", "stale", "live"]);
  assert.deepEqual(afters(), [null, "e-1"]);
});
