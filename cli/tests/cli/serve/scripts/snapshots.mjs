// A user of snapshots and freshness. The arguments are the module, a server's URL and a token of user 7.

import assert from "node:assert/strict";

const [module, url, token] = process.argv.slice(2);
const { LiveMap, parseRow, watch } = await import(module);

// The first token is invalid, so the map must ask for a new one.
const map = new LiveMap(url, { table: "users", token: ({ refused }) => (refused ? token : "cached"), parse: parseRow });
const { subscribe, getSnapshot } = map;
assert.deepEqual([getSnapshot().status, getSnapshot().values], ["connecting", []]);

function nextSnapshot(isWanted) {
  return new Promise((resolve) => {
    const unsubscribe = subscribe(() => {
      if (isWanted(getSnapshot())) {
        unsubscribe();
        resolve(getSnapshot());
      }
    });
  });
}

const ann = { id: 7, name: "Ann" };
const first = await nextSnapshot(({ status, values }) => status === "live" && values.length > 0);
assert.deepEqual([first.entries, first.error], [[["users/7,7", ann]], undefined]);
assert.deepEqual([...map.values()], [ann]);
assert.equal(getSnapshot(), getSnapshot());

const changed = nextSnapshot(({ values }) => values[0].name === "Anne");
console.log("watching");
await changed;
assert.deepEqual(first.values, [ann]);
assert.ok(map.freshness.age >= 0 && map.freshness.staleAfter > 0);
map.close();
assert.equal(getSnapshot().status, "closed");

const proven = new AbortController();
const onFreshness = (freshness) => freshness && proven.abort(freshness);
for await (const update of watch(url, { token, state: true, onFreshness, signal: proven.signal })) {
  assert.equal(typeof update.bookmark, "string");
}
assert.ok(proven.signal.reason.age >= 0 && proven.signal.reason.staleAfter > 0);
console.log("passed");
