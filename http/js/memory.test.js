// The memory of a map. This file has one test, because others would share its heap.

import assert from "node:assert/strict";
import { test } from "node:test";
import { setFlagsFromString } from "node:v8";
import { runInNewContext } from "node:vm";

import { LiveMap, parseRow } from "./kvwatch.js";
import { changes, event, hello, put, serve, state, STREAM, until } from "./scripted.js";

const PAGES = 200;
const PAGE_ROWS = 100;
const TEXT_BYTES = 1000;

function heapUsed() {
  setFlagsFromString("--expose-gc");
  runInNewContext("gc")();
  return process.memoryUsage().heapUsed;
}

function sendRows(response) {
  response.writeHead(200, STREAM).write(hello());
  for (let page = 0; page < PAGES; page++) {
    const row = (_, nth) => put(`a/${page},${nth}`, JSON.stringify({ text: "x".repeat(TEXT_BYTES) }));
    response.write(Buffer.from(event("state", { entries: Array.from({ length: PAGE_ROWS }, row) })));
  }
  response.write(state(1) + changes(2));
}

test("a map holds each parsed row once", async (t) => {
  const { url } = await serve(t, sendRows);
  const before = heapUsed();
  const map = new LiveMap(url, { parse: parseRow });
  t.after(() => map.close());
  await until(map, () => map.bookmark === "e-2");
  const copies = (heapUsed() - before) / (PAGES * PAGE_ROWS * TEXT_BYTES);
  assert.ok(copies < 2, `${copies} copies`);
});
