// The digests that tell a server which rows a map holds.

import { toBinary } from "./bytes.js";
import { sipHash } from "./siphash.js";
import { nextTask } from "./wait.js";
/** @import { HeldRow } from "./content.js" */
/** @import { Bytes } from "./types.js" */

const SHORTEST_MEAN_RUN = 4;
/** The number of runs is random. With this mean, it stays far below the server's limit of 20,000. */
const MOST_RUNS = 16_000;
/** Other tasks run after this many bytes are hashed. */
const SLICE_BYTES = 500_000;
/** About the bytes that an entry of a state has beside its key and value. */
const ENTRY_OVERHEAD = 40;
/** A smaller state costs less than the round trip for digests. */
const SMALLEST_STATE = 4096;

/** @param {{ key: Bytes, raw: Bytes }} row */
const sizeOf = ({ key, raw }) => key.length + raw.length + ENTRY_OVERHEAD;

/** @param {Iterable<HeldRow>} rows */
export function areWorthDigests(rows) {
  let size = 0;
  for (const row of rows) {
    size += sizeOf(row);
    if (size >= SMALLEST_STATE) {
      return true;
    }
  }
  return false;
}

/**
 * Cuts rows into runs. Returns the runs, and the value of `_have` that describes them.
 * @param {Iterable<HeldRow>} rows
 * @param {Uint8Array} salt The same for each call, because rows keep their hashes.
 * @param {AbortSignal} signal
 */
export async function digest(rows, salt, signal) {
  const hashRow = rowHasher(salt);
  const hashed = [];
  let work = 0;
  for (const row of rows) {
    work += ENTRY_OVERHEAD;
    if (!row.hash) {
      const { key, raw } = row;
      work += key.length + raw.length;
      row.hash = hashRow({ key, raw });
    }
    hashed.push({ row, hash: row.hash, order: toBinary(row.key) });
    if (work >= SLICE_BYTES) {
      work = 0;
      await nextTask();
      signal.throwIfAborted();
    }
  }
  // The rows of the last state are in order already, which makes this quick.
  hashed.sort((one, other) => (one.order < other.order ? -1 : 1));

  const mean = Math.max(SHORTEST_MEAN_RUN, Math.ceil(hashed.length / MOST_RUNS));
  const words = [mean];
  /** @type {HeldRow[][]} */
  const runs = [];
  let startsRun = true;
  for (const { row, hash } of hashed) {
    if (startsRun) {
      runs.push([]);
      words.push(0, 0);
    }
    runs[runs.length - 1].push(row);
    words[words.length - 2] ^= hash[0];
    words[words.length - 1] ^= hash[1];
    startsRun = (hash[0] >>> 0) % mean === 0;
  }
  const littleEndian = words.map((word) => String.fromCharCode(word & 255, (word >>> 8) & 255, (word >>> 16) & 255, word >>> 24));
  const base64 = btoa(toBinary(salt) + littleEndian.join(""));
  return { runs, text: base64.replaceAll("+", "-").replaceAll("/", "_").replaceAll("=", "") };
}

/**
 * Returns a function that hashes the length of a row's key, the key and the value, in a reused buffer.
 * @param {Uint8Array} salt
 */
function rowHasher(salt) {
  const secret = new DataView(salt.buffer);
  const encoder = new TextEncoder();
  let buffer = new Uint8Array();
  let view = new DataView(buffer.buffer);
  /** @type {(bytes: Bytes, at: number) => number} Returns the end. */
  const write = (bytes, at) => {
    if (typeof bytes === "string") {
      return at + encoder.encodeInto(bytes, buffer.subarray(at)).written;
    }
    buffer.set(bytes, at);
    return at + bytes.length;
  };
  return (/** @type {{ key: Bytes, raw: Bytes }} */ row) => {
    // A UTF-16 code unit takes up to three bytes. The overhead covers the length and the padding.
    if (buffer.length < 3 * sizeOf(row)) {
      buffer = new Uint8Array(4 * sizeOf(row));
      view = new DataView(buffer.buffer);
    }
    const keyEnd = write(row.key, 4);
    view.setUint32(0, keyEnd - 4, true);
    return sipHash(secret, view, write(row.raw, keyEnd));
  };
}
