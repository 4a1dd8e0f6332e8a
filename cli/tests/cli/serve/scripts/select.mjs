// A user of `select` and `last`. The arguments are the module, a server's URL and a token of user 7.

import assert from "node:assert/strict";

const [module, url, token] = process.argv.slice(2);
const { LiveMap } = await import(module);
const keys = (map) => [...map.keys()].sort();

// A call right after the constructor replaces the options' selectors.
const map = new LiveMap(url, { token, typed: true, table: "scores" });
await map.select("boards");
assert.deepEqual(keys(map), ["boards/1", "boards/2"]);

const selecting = map.select({ table: "posts", where: [{ board_id: 1 }, { board_id: 2 }], last: 2 });
assert.deepEqual(keys(map), ["boards/1", "boards/2"]);
await selecting;
assert.deepEqual(keys(map), ["posts/1,12", "posts/1,14", "posts/2,13"]);

// An earlier call settles together with a later one.
await Promise.all([map.select("scores"), map.select([{ key: "boards/2" }, { prefix: "posts/2," }])]);
assert.deepEqual(keys(map), ["boards/2", "posts/2,13"]);

await assert.rejects(map.select({ table: "posts", where: { missing: 1 }, last: 2 }));
await map.sync({ timeout: 60_000 });
assert.deepEqual(keys(map), ["boards/2", "posts/2,13"]);

map.close();
console.log("passed");
