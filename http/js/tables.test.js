// Table views and typed values, against a scripted server.

import assert from "node:assert/strict";
import { test } from "node:test";

import { LiveMap } from "./kvwatch.js";
import { changes, cut, event, fakePage, greet, held, hello, parametersOf, put, serve, state, stay, until } from "./scripted.js";

async function open(t, options, ...answers) {
  const { url, requests } = await serve(t, ...answers);
  const map = new LiveMap(url, options);
  t.after(() => map.close());
  await map.ready;
  return { map, requests };
}

function record({ subscribe, getSnapshot }) {
  const seen = [];
  subscribe(() => seen.push(`${getSnapshot().status} ${getSnapshot().rows}`));
  return seen;
}

test("a table notifies once for a whole backlog", async (t) => {
  const hide = fakePage(t);
  const resumed = held(greet(50, {}, "e-1"));
  const { map } = await open(t, {}, stay(hello() + state(1, put("a/1", "1"))), resumed);
  const table = map.table("a");
  const seen = record(table);
  hide(true);
  await until(table, () => seen.length === 1);
  hide(false);
  for (let revision = 2; revision <= 50; revision++) {
    resumed.write(changes(revision, put("a/1", `${revision}`)));
    await until(map, () => table.get(1) === `${revision}`);
    // Any timer of the table runs before this one.
    await new Promise((resolve) => setTimeout(resolve));
  }
  assert.deepEqual(seen, ["paused 1", "connecting 1", "live 50"]);
});

test("only the changed table notifies, once per task", async (t) => {
  const stream = held(hello() + state(1, put("a/1", "1"), put("ab/1", "1")));
  const { map } = await open(t, {}, stream);
  const other = map.table("ab").getSnapshot();
  const seen = [record(map.table("a")), record(map.table("ab"))];
  stream.write(changes(2, put("a/2", "2")) + changes(3, put("a/1", null)));
  await until(map.table("a"), () => seen[0].length > 0);
  assert.deepEqual(seen, [["live 2"], []]);
  assert.equal(map.table("ab").getSnapshot(), other);
});

test("snapshots of several tables never tear", async (t) => {
  const names = ["read", "unread", "unopened"];
  const all = (value) => names.map((name) => put(`${name}/1`, value));
  const stream = held(hello() + state(1, ...all("1")));
  const { map } = await open(t, {}, stream);
  map.table("read").getSnapshot();
  map.table("unread");
  const seen = [];
  const look = () => seen.push(names.map((name) => map.table(name).getSnapshot().rows).join());
  map.subscribe(look);
  map.table("read").subscribe(look);
  stream.write(changes(2, ...all("2")));
  await until(map.table("read"), () => seen.length === 2);
  assert.deepEqual(seen, ["1,1,1", "2,2,2"]);
});

test("server snapshots are empty and constant", async (t) => {
  const { map } = await open(t, {}, stay(hello() + state(1, put("a/1", "1"))));
  const { getServerSnapshot } = map.table("a");
  assert.deepEqual(getServerSnapshot(), { rows: [], status: "connecting", error: undefined });
  assert.equal(getServerSnapshot(), getServerSnapshot());
  assert.deepEqual(map.getServerSnapshot.call(undefined).values, []);
});

test("finds a row that moves to another owner", async (t) => {
  const stream = held(hello() + state(1, put("a%2Fb/9,7,t", "old")));
  const { map } = await open(t, {}, stream);
  const { get } = map.table("a/b");
  assert.deepEqual([get(7, true), get("7", true)], ["old", undefined]);
  stream.write(changes(2, put("a%2Fb/1,7,t", "new"), put("a%2Fb/9,7,t", null)));
  await until(map, () => map.bookmark === "e-2");
  assert.equal(get(7n, true), "new");
  stream.write(changes(3, put("a%2Fb/1,7,t", null)));
  await until(map, () => map.size === 0);
  assert.equal(get(7, true), undefined);
});

test("text that does not parse stays text", async (t) => {
  const texts = ["", "{", '{"1', "{1,}", "{1}}", "{a}", '{"1"2}', "[1]"];
  const rows = texts.map((list, nth) => put(`a/${nth}`, JSON.stringify({ list })));
  const types = { tag: "1", tables: { a: { list: "integer[]" } } };
  const { map } = await open(t, { typed: true }, stay(greet(1, { types }) + state(1, ...rows)));
  assert.deepEqual(map.table("a").rows.map(({ list }) => list), texts);
});

/** Returns the values that a typed map makes of these texts. */
async function convert(t, type, ...texts) {
  const rows = texts.map((v, nth) => put(`a/${nth}`, JSON.stringify({ v })));
  const { map } = await open(t, { typed: true }, stay(greet(1, { types: { tag: "1", tables: { a: { v: type } } } }) + state(1, ...rows)));
  return map.table("a").rows.map(({ v }) => v);
}

test("large integers in JSON become bigints", async (t) => {
  const id = 1234567890123456789n;
  const values = await convert(t, "jsonb", `{"id": ${id}, "a": [null, {"b": -${id}}]}`, `${id}`, "[9007199254740992]");
  assert.deepEqual(values, [{ id, a: [null, { b: -id }] }, id, [2n ** 53n]]);
  assert.deepEqual(await convert(t, "json[]", `{"[${id}]"}`), [[[id]]]);
});

test("other JSON stays as JSON.parse returns it", async (t) => {
  const digits = "1234567890123456789";
  const texts = ["[1.5, 7, -0, 9007199254740991, 1e30]", `[0.${digits}, ${digits}.5]`, `{"integer": "${digits}", "${digits}": "\\" ${digits}"}`];
  assert.deepEqual(await convert(t, "json", ...texts, `[0${digits}]`), [...texts.map((text) => JSON.parse(text)), `[0${digits}]`]);
});

test("new types apply to the rows held", async (t) => {
  const types = (type) => ({ tag: type, tables: { a: { v: type }, b: { v: "json" } } });
  const first = greet(1, { types: types("text") }) + state(1, put("a/1", '{"v":"[1]"}'), put("b/1", '{"v":"[2]"}'));
  const second = greet(1, {}, "e-1") + event("types", types("jsonb")) + event("progress", {}, "e-2");
  const { map, requests } = await open(t, { typed: true }, cut(first), stay(second));
  const { rows } = map.table("b");
  assert.deepEqual(map.getSnapshot().values, [{ v: "[1]" }, { v: [2] }]);
  await until(map, () => map.bookmark === "e-2");
  assert.deepEqual(map.getSnapshot().values, [{ v: [1] }, { v: [2] }]);
  assert.equal(map.table("b").rows, rows);
  assert.deepEqual(requests.map((request) => parametersOf(request)._types), ["", "text"]);
});

test("a map lists its keys, values and entries", async (t) => {
  const stream = held(hello() + state(1, put("a/1", "1"), put("b/2", "2")));
  const { map } = await open(t, { parse: Number }, stream);
  stream.write(changes(2, put("a/1", null), put("a/3", "3")));
  await until(map, () => map.has("a/3"));
  assert.deepEqual([...map.keys()], ["b/2", "a/3"]);
  assert.deepEqual([...map.values()], [2, 3]);
  assert.deepEqual([...map.entries()], [["b/2", 2], ["a/3", 3]]);
});
