// Clients of the JavaScript module for `make bench-crowd`: node crowd.mjs URL FIRST_ID CLIENTS
//
// Each watches one row, whose column `n` counts its changes. The program prints each count that all clients have
// reached, and fails if one is reset or misses a change. It ends with its input.

import { parseRow, watch } from "../../http/js/kvwatch.js";

const [url, first, clients] = [process.argv[2], Number(process.argv[3]), Number(process.argv[4])];
/** @type {number[]} The number of clients that have reached each count. */
const reached = [];

/** @param {number} count */
function reach(count) {
  reached[count] = (reached[count] ?? 0) + 1;
  if (reached[count] === clients) {
    console.log(String(count));
  }
}

/** @param {number} id */
async function follow(id) {
  let count = -1;
  for await (const update of watch(url, { key: `t/${id}`, state: true })) {
    if (update.type === "state" && count === -1) {
      reach(++count);
    } else if (update.type === "changes") {
      for (const { value } of update.changes) {
        if (parseRow(value ?? "{}").n !== ++count) {
          throw new Error(`client ${id} has missed change ${count}`);
        }
        reach(count);
      }
    } else if (update.type !== "progress") {
      throw new Error(`client ${id} was reset`);
    }
  }
}

process.stdin.resume().on("end", () => process.exit());
await Promise.all(Array.from({ length: clients }, (_, nth) => follow(first + nth)));
