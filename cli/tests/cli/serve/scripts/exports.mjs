// A user of each export of kvwatch.js. The arguments are a server's URL and a token for its table `todos`.

import assert from "node:assert/strict";
import { once } from "node:events";
import { LiveMap, RefusedError, parseRow, watch } from "./kvwatch.mjs";

const [url, token] = process.argv.slice(2);

assert.deepEqual(
  parseRow('{"big":9007199254740993,"blob":{"blob":"AP8="},"real":{"real":"-inf"},"on":true,"none":null}'),
  { big: 9007199254740993n, blob: Uint8Array.of(0, 255), real: -Infinity, on: true, none: null },
);

const refused = new LiveMap(url, { prefix: "settings/", token });
await assert.rejects(refused.ready, RefusedError);
assert.deepEqual([refused.status, refused.error.status, refused.error.code], ["closed", 403, "forbidden"]);

const mine = new LiveMap(url, { table: "todos", where: { user_id: 7 }, token: async () => token, parse: parseRow });
assert.equal(mine.status, "connecting");
await mine.ready;
while (mine.status !== "live") {
  await once(mine, "status");
}
assert.deepEqual([...mine], [["todos/7,1", { id: 1, user_id: 7 }]]);

const changed = once(mine, "change");
const seen = [];
for await (const update of watch(url, { prefix: "todos/8,", state: true, prev: true, token })) {
  if (update.type === "state") {
    seen.push(...update.entries.map(({ key, value }) => [key, value]));
    // The test now moves row 3 from user 8 to user 7.
    console.log("watching");
  } else if (update.type === "changes") {
    seen.push(...update.changes.map(({ key, value, prev }) => [key, value, prev]));
    break;
  }
}
const row = '{"id":3,"user_id":8}';
assert.deepEqual(seen, [["todos/8,3", row], ["todos/8,3", null, row]]);

const [{ detail }] = await changed;
assert.deepEqual([detail.type, typeof detail.revision, typeof mine.bookmark], ["changes", "string", "string"]);
mine.close();
assert.deepEqual([mine.status, mine.size, mine.has("todos/8,3")], ["closed", 2, false]);
assert.deepEqual(mine.get("todos/7,3"), { id: 3, user_id: 7 });
console.log("passed");
