// Calls of `select` that load their rows with an old token, because the token function has failed.

import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate, setTimeout } from "node:timers/promises";

import { DENIED, EMPTY, eventually, retime, stopTimers, tokensOf } from "./scripted.js";
import { greet, held, hello, open, put, refuse, start, state, stay, until } from "./scripted.js";

/** The answers of a server that gives each token one row with its name, and refuses the token "bad". */
const TENANTS = Array(50).fill((response, request) => {
  const [token] = tokensOf([request]);
  (token === "bad" ? refuse(403, DENIED) : stay(hello() + state(1, put(`a/${token}`, "1"))))(response);
});
const down = () => Promise.reject(new Error("the provider is down"));

for (const [name, failure, message] of [["rejects", down, /is down/], ["throws", () => assert.fail("offline"), /offline/], ["returns nothing", () => null, /no token/]]) {
  test(`select asks again if the function ${name}`, async (t) => {
    const { map, token } = await open(t, ...TENANTS);
    token.mockImplementation(failure);
    await map.select("a");
    assert.deepEqual([map.status, [...map.keys()]], ["live", ["a/token"]]);
    assert.match(`${map.table("a").getSnapshot().error}`, message);
    await eventually(() => token.callCount() > 3);
    token.mockImplementation(() => "tenant");
    await until(map, () => !map.error);
    assert.deepEqual([map.status, [...map.keys()]], ["live", ["a/tenant"]]);
  });
}

test("a map scrolls while the provider is down", async (t) => {
  const { map, token, requests } = await open(t, ...TENANTS);
  token.mockImplementation(down);
  for (const last of [10, 20, 30]) {
    await map.select({ table: "a", last });
    assert.equal(map.status, "live");
  }
  assert.deepEqual(tokensOf(requests), Array(4).fill("token"));
});

test("an unchanged token needs no new request", async (t) => {
  const { map, token, requests } = await open(t, ...TENANTS);
  token.mockImplementationOnce(down);
  await map.select("a");
  assert.match(`${map.error}`, /is down/);
  await until(map, () => !map.error);
  assert.equal(requests.length, 2);
});

test("a repeated select asks again too", async (t) => {
  const loading = held(hello());
  const { map, token } = await open(t, stay(EMPTY), loading, ...TENANTS);
  const first = map.select("a");
  await loading.opened;
  token.mockImplementation(down);
  const second = map.select("a");
  loading.write(state(2));
  await Promise.all([first, second]);
  assert.match(`${map.error}`, /is down/);
  token.mockImplementation(() => "tenant");
  await until(map, () => map.has("a/tenant") && !map.error);
});

test("select asks again after a late failure", async (t) => {
  const { map, token } = await open(t, ...TENANTS);
  retime(t, (delay) => (delay === 5000 ? 0 : delay));
  let fail;
  token.mockImplementation(() => "tenant");
  token.mockImplementationOnce(() => new Promise((_, reject) => (fail = reject)));
  await map.select("a");
  assert.match(`${map.error}`, /is slow/);
  fail(new Error("the provider is down"));
  await until(map, () => map.has("a/tenant") && !map.error);
});

test("a refused retry is reported and repeated", async (t) => {
  const { map, token } = await open(t, ...TENANTS);
  token.mockImplementation(() => "bad");
  token.mockImplementationOnce(down);
  await map.select("a");
  assert.match(`${map.error}`, /is down/);
  await until(map, () => map.error.status === 403);
  token.mockImplementation(() => "tenant");
  await until(map, () => !map.error);
  assert.deepEqual([...map.keys()], ["a/tenant"]);
});

test("a repeated failure notifies no listener", async (t) => {
  const { map, token } = await open(t, ...TENANTS);
  stopTimers(t);
  token.mockImplementation(down);
  await map.select("a");
  const { error } = map;
  await map.select("a");
  // A new error would run a listener that selects again, for ever.
  assert.equal(map.error, error);
});

test("the error stays until the new rows arrive", async (t) => {
  const loading = held(hello());
  const { map, token } = await open(t, ...TENANTS.slice(0, 3), loading, ...TENANTS);
  retime(t, (delay) => (delay === 5000 ? 0 : delay));
  const answers = [];
  token.mockImplementation(() => new Promise((resolve) => answers.push(resolve)));
  await map.select("a");
  await map.select("b");
  answers[0]("tenant");
  await loading.opened;
  await setTimeout(50);
  answers[1]("tenant");
  await setImmediate();
  assert.match(`${map.error}`, /is slow/);
  token.mockImplementation(() => "tenant");
  loading.write(state(2, put("a/tenant", "1")));
  await until(map, () => map.has("a/tenant") && !map.error);
});

test("a visitor's select sets no error", async (t) => {
  const { map, token } = await start(t, ...Array(2).fill(stay(greet(1, { visitor: true }) + state(1))));
  token.mockImplementation(() => null);
  await map.ready;
  await map.select("a");
  assert.deepEqual([map.status, map.error], ["live", undefined]);
});
