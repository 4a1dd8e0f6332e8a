// A user of `keys` and `entries`. The arguments are the module, a server's URL and a token of user 7.

import assert from "node:assert/strict";

const [module, url, token] = process.argv.slice(2);
const { LiveMap } = await import(module);

const map = new LiveMap(url, { token, typed: true });
await map.ready;
const rows = new Map(map.entries());
assert.equal(rows.size, 90);
assert.deepEqual(rows.get("tasks/7,1"), { id: 1, user_id: 7, title: "tâche 1", tags: ["a", 1] });
assert.deepEqual([...map.keys()], [...rows.keys()]);
assert.deepEqual([...map.entries()], [...map]);

map.close();
console.log("passed");
