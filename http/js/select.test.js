// Windows, and the replacement of a map's selectors.

import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate } from "node:timers/promises";

import { LiveMap, parseRow } from "./kvwatch.js";
import { ASK, DENIED, EMPTY, FULL, LAST, ROWS, eventually, retime, stopTimers, tokensOf } from "./scripted.js";
import { changes, cut, event, greet, held, hello, keepAll, open, parametersOf, put, refuse, serve, start, state, stay, synced, until } from "./scripted.js";

const NEWEST = { table: "a", last: 5 };
const windowed = (revision, window) => event("ready", { revision: `${revision}`, window }, `e-${revision}`);
const sent = (requests, name) => requests.map((request) => parametersOf(request)[name]);

test("a window is never requested as a prefix", async (t) => {
  const { url, requests } = await serve(t, refuse(400, '{"error":"bad_request","message":"unknown field `last`"}'));
  await assert.rejects(new LiveMap(url, NEWEST).ready, /unknown field/);
  assert.deepEqual([sent(requests, "rows"), sent(requests, "prefix")], [['{"table":"a","where":{},"last":5}'], [undefined]]);
});

test("a window resumes at its start", async (t) => {
  const { map, requests } = await start(t, cut(hello() + windowed(1, "w.") + changes(2)), LAST);
  await map.select(NEWEST);
  await until(map, () => map.bookmark === "e-9");
  assert.deepEqual([sent(requests, "window"), sent(requests, "after")], [[undefined, "w."], [undefined, "e-2"]]);
});

test("select shows the old rows, and keeps them", async (t) => {
  const loading = held(hello());
  const { map, asked, requests } = await open(t, stay(FULL), loading);
  const { getSnapshot } = map.table("b");
  const call = map.select(["a", "b"]);
  await Promise.all([loading.opened, requests[0].closed]);
  assert.deepEqual([map.size, map.status], [ROWS.length, "live"]);
  loading.write(keepAll(requests[1]) + state(2, put("b/1", "1")));
  await call;
  assert.deepEqual([asked(), map.size, getSnapshot().rows], [["", "moved digests"], ROWS.length + 1, [1]]);
});

const listing = (keys, fields) => greet(2, { keys, ...fields });

test("select rejects a table without a rule", async (t) => {
  for (const typo of ["b", "A", { table: "b", last: 5 }]) {
    const { map, requests } = await open(t, stay(hello() + state(1, put("a/1", "1"))), stay(listing("prefix=a/") + state(2)), stay(hello("e-1") + changes(3)));
    await assert.rejects(map.select(["a", typo]), { status: 403, message: new RegExp(`"${typo.table ?? typo}"`) });
    await until(map, () => map.bookmark === "e-3");
    assert.deepEqual([map.size, map.status, sent(requests, "_keys")], [1, "live", [undefined, "true", undefined]]);
  }
});

test("select accepts the tables that may have rows", async (t) => {
  for (const [greeting, selectors] of [
    [listing("prefix=a%20b/&prefix=shop.items/"), ["a b", { table: '"Items"', last: 5 }]],
    [listing("prefix=a/", { visitor: true }), ["a", "b"]],
    [listing("prefix="), "b"],
    [hello(), "b"],
  ]) {
    const { url } = await serve(t, stay(greeting + state(2)));
    const map = new LiveMap(url);
    t.after(() => map.close());
    await map.select(selectors);
  }
});

test("an open map outlasts the rule of its table", async (t) => {
  const { map } = await start(t, cut(listing("prefix=a/&prefix=b/") + state(2)), stay(listing("prefix=a/") + state(9)), stay(listing("prefix=a/&prefix=c/") + state(10)));
  await map.select(["a", "b"]);
  await until(map, () => map.bookmark === "e-9");
  await map.select(["a", "b", "c"]);
  assert.deepEqual([map.status, map.bookmark], ["live", "e-10"]);
});

test("a login makes a visitor's tables known", async (t) => {
  const { url } = await serve(t, cut(listing("prefix=a/", { visitor: true }) + state(2)), stay(hello() + state(3)), stay(listing("prefix=a/&prefix=c/") + state(4)));
  const map = new LiveMap(url);
  t.after(() => map.close());
  await map.select(["a", "b"]);
  await until(map, () => map.bookmark === "e-3");
  await map.select(["a", "b", "c"]);
  assert.equal(map.bookmark, "e-4");
});

test("the newest select settles the earlier ones", async (t) => {
  const [first, second] = [held(hello()), held(hello())];
  const { map, requests } = await open(t, stay(EMPTY), first, second);
  const calls = [map.select("a")];
  await first.opened;
  calls.push(map.select("b"), map.select("c"));
  await second.opened;
  calls.push(map.select("c"));
  second.write(state(2));
  await Promise.all(calls);
  assert.deepEqual(sent(requests, "prefix"), [undefined, "a/", "c/"]);
});

test("a listener's select waits for its own state", async (t) => {
  const { map } = await start(t, stay(EMPTY + changes(2)), LAST);
  await new Promise((resolve) => map.addEventListener("change", () => resolve(map.select("a")), { once: true }));
  assert.equal(map.bookmark, "e-9");
});

test("select drops a successor, and not its sync", async (t) => {
  stopTimers(t);
  const successor = held(":\n");
  const { map, asked, requests, token } = await open(t, stay(FULL), successor, refuse(405), stay(hello() + state(2)), stay(synced(2, "e-2")));
  token.mockImplementation(() => "untried");
  const call = map.sync({ timeout: Infinity });
  await successor.opened;
  await Promise.all([map.select("a"), call, requests[1].closed]);
  assert.deepEqual([asked().slice(3), sent(requests, "prefix").slice(3)], [["moved", "true ask e-2"], ["a/", "a/"]]);
  assert.deepEqual(tokensOf(requests).slice(2), ["untried", "untried", "untried"]);
});

test("no successor brings an earlier window back", async (t) => {
  stopTimers(t);
  const running = held(hello() + windowed(1, "old."));
  const successor = held(":\n");
  const { map, requests } = await open(t, running, successor, stay(synced(2, "e-2")));
  const call = map.sync({ timeout: Infinity });
  await successor.opened;
  running.write(event("reset", {}, "") + windowed(2, "new."));
  await until(map, () => map.bookmark === "e-2");
  successor.write(synced(2, "e-1") + changes(2));
  await call;
  assert.deepEqual(sent(requests, "window"), [undefined, "old.", "new."]);
});

for (const [status, body] of [[403, DENIED], [404, "<html>"], [414, "<html>"]]) {
  test(`select keeps the old selectors after ${status}`, async (t) => {
    const { map, asked } = await open(t, stay(FULL), refuse(status, body), refuse(status, body), stay(hello("e-1") + changes(2)), LAST);
    await assert.rejects(map.select("typo"), { status });
    await until(map, () => map.bookmark === "e-2");
    await map.select("a");
    assert.deepEqual([map.status, asked().slice(3)], ["live", ["moved ask e-1", "moved digests"]]);
  });
}

test("a visitor's select of private rows rejects", async (t) => {
  const { map, token } = await start(t, stay(EMPTY), refuse(401, DENIED), refuse(401, DENIED), LAST);
  token.mockImplementation(() => null);
  await map.ready;
  await assert.rejects(map.select("private"), { status: 401 });
  await until(map, () => map.bookmark === "e-9");
});

test("select waits only briefly for a stream", async (t) => {
  const full = refuse(429, DENIED);
  const later = (...request) => {
    now.mockImplementation(() => 5000);
    full(...request);
  };
  const { map, asked } = await open(t, stay(FULL), full, later, LAST);
  const now = t.mock.method(performance, "now", () => 0).mock;
  await assert.rejects(map.select("a"), { status: 429 });
  await until(map, () => map.bookmark === "e-9");
  assert.deepEqual(asked(), ["", "moved digests", "moved ask", "moved ask e-1"]);
});

test("the requests of one select share a new token", async (t) => {
  const { map, token, requests } = await open(t, stay(EMPTY), refuse(429, DENIED), stay(EMPTY), refuse(401, DENIED), LAST);
  t.mock.method(performance, "now", () => 0);
  token.mockImplementation(({ refused }) => (refused ? "refreshed" : "tenant"));
  await map.select("a");
  assert.equal(token.callCount(), 2);
  await map.select("b");
  assert.deepEqual(tokensOf(requests), ["token", "tenant", "tenant", "tenant", "refreshed"]);
});

test("an older token settles no select", async (t) => {
  stopTimers(t);
  const { map, token, requests } = await open(t, stay(EMPTY), stay(EMPTY), LAST);
  let deliver;
  token.mockImplementation(() => "new tenant");
  token.mockImplementationOnce(() => new Promise((resolve) => (deliver = resolve)));
  const first = map.select("a");
  await eventually(() => deliver || requests[1]);
  const second = map.select("b");
  deliver("old tenant");
  await Promise.all([first, second]);
  assert.deepEqual(tokensOf(requests), ["token", "old tenant", "new tenant"]);
  assert.equal(map.bookmark, "e-9");
});

for (const [name, failure] of Object.entries({ throws: () => Promise.reject(new Error("down")), "returns nothing": () => null })) {
  test(`select outlasts a function that ${name}`, async (t) => {
    const { map, token, requests } = await open(t, stay(FULL), refuse(405), LAST);
    token.mockImplementation(failure);
    await map.select("a");
    assert.deepEqual([tokensOf(requests), token.callCount(), map.status], [["token", "token", "token"], 2, "live"]);
  });
}

test("a hanging function delays only one select", async (t) => {
  const { map, token, requests } = await open(t, stay(EMPTY), LAST, LAST, LAST);
  const now = t.mock.method(performance, "now", () => 0).mock;
  // Only the first wait ever ends.
  retime(t, (delay) => (delay !== 5000 ? delay : requests.length === 1 ? 0 : 2 ** 30));
  token.mockImplementation(() => new Promise(() => {}));
  await map.select("a");
  await map.select("b");
  now.mockImplementation(() => 5000);
  token.mockImplementation(() => "recovered");
  await map.select("c");
  assert.deepEqual(tokensOf(requests), ["token", "token", "token", "recovered"]);
});

for (const [status, refresh] of [[403, []], [401, [stay(EMPTY), refuse(401, DENIED)]]]) {
  test(`select returns to the old token after ${status}`, async (t) => {
    const { map, token, requests } = await open(t, stay(EMPTY), refuse(status, DENIED), ...refresh, LAST);
    token.mockImplementation(() => "bad");
    await assert.rejects(map.select("a"), { status });
    await until(map, () => map.bookmark === "e-9");
    assert.deepEqual([tokensOf(requests).slice(-2), sent(requests, "prefix").at(-1)], [["bad", "token"], undefined]);
  });
}

for (const [name, later, expected] of [["another", "tenant", ["token", "token", "tenant"]], ["the same", "token", ["token", "token"]]]) {
  test(`a repeated select finds ${name} token`, async (t) => {
    const loading = held(hello());
    const { map, token, requests } = await open(t, stay(EMPTY), loading, LAST);
    const first = map.select("a");
    await loading.opened;
    token.mockImplementation(() => later);
    loading.write(state(2));
    await Promise.all([first, map.select("a")]);
    assert.deepEqual([tokensOf(requests), token.callCount()], [expected, 3]);
  });
}

test("a late token loads the selection again", async (t) => {
  const { map, token, requests } = await open(t, stay(EMPTY), stay(EMPTY), LAST);
  retime(t, (delay) => (delay === 5000 ? 0 : delay));
  let deliver;
  token.mockImplementation(() => new Promise((resolve) => (deliver = resolve)));
  await map.select("a");
  deliver("late");
  await until(map, () => map.bookmark === "e-9");
  assert.deepEqual([tokensOf(requests), sent(requests, "prefix")], [["token", "token", "late"], [undefined, "a/", "a/"]]);
});

test("a revert keeps its token for digests", async (t) => {
  const { map, token, requests } = await open(t, stay(FULL), refuse(403, DENIED), refuse(403, DENIED), ASK, LAST);
  token.mockImplementation(() => "bad");
  await assert.rejects(map.select("a"), { status: 403 });
  await until(map, () => map.bookmark === "e-9");
  assert.deepEqual(tokensOf(requests).slice(3), ["token", "token"]);
});

test("a listener's repeated select reloads only once", async (t) => {
  const { map, token, requests } = await open(t, stay(EMPTY), LAST, LAST);
  token.mockImplementation(() => `token ${token.callCount()}`);
  const repeats = [];
  map.addEventListener("change", () => repeats.push(map.select("a")));
  await map.select("a");
  await repeats[0];
  await repeats[1];
  assert.deepEqual([requests.length, repeats.length], [3, 2]);
});

for (const [first, second, prefix] of [["bad", "good", "b/"], ["good", "bad", "a/"]]) {
  test(`a ${second} token decides after a ${first} one`, async (t) => {
    const answer = (response, request) => (tokensOf([request])[0] === "bad" ? refuse(403, DENIED) : stay(hello() + state(requests.length)))(response);
    const { map, token, requests } = await open(t, stay(EMPTY), answer, answer, answer);
    let deliver;
    token.mockImplementation(() => second);
    token.mockImplementationOnce(() => new Promise((resolve) => (deliver = resolve)));
    map.select("a").catch(() => {});
    await eventually(() => deliver);
    const call = map.select("b");
    deliver(first);
    await (second === "good" ? call : assert.rejects(call, { status: 403 }));
    await until(map, () => map.bookmark === (second === "good" ? "e-3" : "e-4"));
    assert.equal(sent(requests, "prefix").at(-1), prefix);
  });
}

test("endless selects postpone no refusal", async (t) => {
  const { map, token } = await open(t, stay(EMPTY), refuse(403, DENIED), refuse(403, DENIED), LAST);
  const calls = [];
  token.mockImplementation(() => (calls.length < 3 ? (calls.push(map.select(`t${calls.length}`)), "bad") : "tenant"));
  calls.push(map.select("a"));
  await assert.rejects(calls[0], { status: 403 });
  await assert.rejects(calls[1], { status: 403 });
  await calls[2];
});

test("a select after a rejection gets its token", async (t) => {
  const answer = (response, request) => (tokensOf([request])[0] === "bad" ? refuse(403, DENIED) : stay(EMPTY))(response);
  const { map, token, requests } = await open(t, ...Array(100).fill(answer));
  // The page's call can come after any number of microtasks.
  for (let depth = 0; depth < 20; depth++) {
    token.mockImplementation(() => "bad");
    await map.select("a").catch(() => {});
    for (let step = 0; step < depth; step++) {
      await undefined;
    }
    token.mockImplementation(() => `tenant ${depth}`);
    await map.select(`b${depth}`);
    assert.deepEqual(tokensOf(requests.filter((request) => parametersOf(request).prefix === `b${depth}/`)), [`tenant ${depth}`]);
  }
});

test("rejected selects return to the last resolved one", async (t) => {
  const answer = (response, request) => (tokensOf([request])[0] === "bad" ? refuse(403, DENIED) : stay(hello() + state(requests.length)))(response);
  const { map, token, requests } = await open(t, stay(EMPTY), ...Array(9).fill(answer));
  let second;
  token.mockImplementation(() => "bad");
  // The second call takes the token of the first one, and shows its rows before its own token is refused.
  token.mockImplementationOnce(() => ((second = map.select("b")), "token"));
  await map.select("a");
  await assert.rejects(second, { status: 403 });
  await assert.rejects(map.select("c"), { status: 403 });
  const before = map.bookmark;
  await until(map, () => map.bookmark !== before);
  assert.equal(sent(requests, "prefix").at(-1), "a/");
});

test("a slow select sends no refused token", async (t) => {
  const { map, token, requests } = await open(t, stay(EMPTY), refuse(403, DENIED), LAST);
  retime(t, (delay) => (delay === 5000 ? 0 : delay));
  token.mockImplementation(() => new Promise(() => {}));
  token.mockImplementationOnce(() => (map.select("b"), "bad"));
  await map.select("a");
  assert.deepEqual(tokensOf(requests), ["token", "bad", "token"]);
});

test("scrolling restarts no backoff of a visitor", async (t) => {
  const visit = stay(greet(1, { visitor: true }) + state(1));
  const { map, token, backoff } = await start(t, ...Array(6).fill(visit));
  backoff.mockImplementation(() => 0);
  t.mock.timers.enable({ apis: ["setTimeout", "Date"] });
  t.mock.method(performance, "now", () => Date.now());
  const times = [];
  token.mockImplementation(() => void times.push(Date.now()));
  await map.ready;
  while (Date.now() < 45_000) {
    t.mock.timers.tick(125);
    await (Date.now() % 4000 === 0 && Date.now() <= 20_000 ? map.select({ table: "a", last: Date.now() }) : setImmediate());
  }
  assert.ok(times.length <= 16, `${times}`);
  assert.ok(times.every((time, nth) => (times[nth + 1] ?? Date.now()) - time < 10_000), `${times}`);
});

test("select takes no older state", async (t) => {
  const { map } = await open(t, stay(EMPTY), stay(greet(0, { epoch: "e" }) + state(0)), LAST);
  await map.select("a");
  assert.equal(map.bookmark, "e-9");
});

test("select rejects mistakes, and a closed map", async (t) => {
  const { map, requests } = await open(t, stay(EMPTY), held());
  for (const mistake of [undefined, [], {}, ["a", ""], { table: "a", last: 0 }, { table: "a", last: "5" }, { prefix: "a", last: 5 }]) {
    await assert.rejects(map.select(mistake), TypeError);
  }
  const call = map.select("a");
  await eventually(() => requests.length === 2);
  map.close();
  await assert.rejects(call, /closed/);
  await assert.rejects(map.select("a"), /closed/);
});

test("a kept row is encoded only once", async (t) => {
  const rows = ROWS.map(({ key }, nth) => put(key, `{"id":${nth}}`));
  const keeping = (send, revision) => (response, request) => send(hello() + keepAll(request) + state(revision))(response);
  const { url } = await serve(t, cut(hello() + state(1, ...rows)), ASK, keeping(cut, 2), ASK, keeping(stay, 3));
  const map = new LiveMap(url, { parse: parseRow });
  t.after(() => map.close());
  await map.ready;
  const stringify = t.mock.method(JSON, "stringify").mock;
  await until(map, () => map.bookmark === "e-3");
  // `areWorthDigests` reads the first few rows for each request.
  assert.equal(stringify.calls.filter(({ result }) => result === rows.at(-1).value).length, 1);
});
