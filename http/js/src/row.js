// The parser of rows.

import { fromBase64 } from "./bytes.js";
/** @import { Bytes, Row } from "./types.js" */

/**
 * Wraps the integers of a JSON text that a number would round.
 * @param {string} text
 * @param {(digits: string) => string} wrap
 */
export function wrapLargeIntegers(text, wrap) {
  if (!/\d{16}/.test(text)) {
    return text;
  }
  let isInString = false;
  // A pattern for a whole string would overflow the stack on a long one.
  return text.replace(/\\.|"|-?\d[\d.eE+-]*/g, (token) => {
    isInString = isInString !== (token === '"');
    const isLarge = !isInString && /^-?\d+$/.test(token) && !Number.isSafeInteger(Number(token));
    return isLarge ? wrap(token) : token;
  });
}

/**
 * Parses a row without loss. Integers beyond 2^53 become a `bigint`, and blobs a `Uint8Array`.
 * @template [T=Row] The type of your table's rows. Nothing checks it at run time.
 * @param {Bytes} value
 * @returns {T}
 */
export function parseRow(value) {
  const text = typeof value === "string" ? value : new TextDecoder("utf-8", { fatal: true }).decode(value);
  const json = JSON.parse(wrapLargeIntegers(text, (digits) => `{"integer":"${digits}"}`));
  // The spread gives any other JSON the form of a row too.
  const row = { ...json };
  for (const column of Object.keys(row)) {
    if (row[column] !== null && typeof row[column] === "object") {
      row[column] = parseCell(row[column]);
    }
  }
  return row;
}

/** @param {any} cell */
function parseCell(cell) {
  if ("integer" in cell) {
    return BigInt(cell.integer);
  }
  return "real" in cell ? Number(cell.real.replace("inf", "Infinity")) : fromBase64(cell.blob ?? cell.text);
}
