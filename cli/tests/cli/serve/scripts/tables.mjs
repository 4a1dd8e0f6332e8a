// A user of tables, types and `sync`. The arguments are the module, a server's URL and a token of user 7.

import assert from "node:assert/strict";
import { once } from "node:events";

const [module, url, token] = process.argv.slice(2);
const { LiveMap, parseRow } = await import(module);

const map = new LiveMap(url, { token, typed: true });
const tasks = map.table("tasks");
const { get, subscribe, getSnapshot, getServerSnapshot } = tasks;
await new Promise((resolve) => {
  const unsubscribe = subscribe(() => {
    if (getSnapshot().status === "live" && getSnapshot().rows.length > 0) {
      unsubscribe();
      resolve();
    }
  });
});

const first = getSnapshot();
assert.deepEqual([first.rows.length, first.error], [360, undefined]);
assert.equal(getSnapshot(), first);
assert.equal(map.table("tasks"), tasks);
assert.equal(tasks.rows, tasks.rows);
assert.deepEqual(map.table("unknown").rows, []);
assert.deepEqual(get(1), { id: 1, user_id: 7, title: "tâche 1", tags: ["a", 1] });
assert.deepEqual([get("1"), get(10)], [undefined, undefined]);
assert.deepEqual([getServerSnapshot().status, getServerSnapshot().rows], ["connecting", []]);
assert.deepEqual(map.getServerSnapshot().values, []);

const untyped = new LiveMap(url, { token, parse: parseRow });
await untyped.ready;
assert.equal(untyped.table("tasks").get(1).tags, '["a",1]');
untyped.close();

const unchanged = get(2);
console.log("watching");
await once(process.stdin, "data");
await map.sync({ timeout: 30000 });
assert.equal(get(1).tags, "no JSON");
assert.ok(getSnapshot().rows.includes(get(1)));
assert.ok(!first.rows.includes(get(1)));
assert.equal(get(2), unchanged);

map.close();
await assert.rejects(map.sync());
console.log("passed");
