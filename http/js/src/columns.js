// The values of JSON and array columns, which arrive as text.

import { fromHex } from "./bytes.js";
import { tablePrefix } from "./keys.js";
import { wrapLargeIntegers } from "./row.js";

/**
 * Returns the names and types of the columns to convert, by their table's prefix.
 * @param {Record<string, Record<string, string>>} tables
 */
export function convertibleColumns(tables) {
  const isConvertible = (/** @type {[string, string]} */ [, type]) => /^jsonb?$|\[]$/.test(type);
  return new Map(Object.entries(tables).map(([table, types]) => [tablePrefix(table), Object.entries(types).filter(isConvertible)]));
}

/**
 * Replaces the text of these columns with values.
 * @param {any} row
 * @param {[string, string][]} [columns]
 */
export function convertColumns(row, columns = []) {
  for (const [name, type] of columns) {
    const text = row?.[name];
    if (typeof text === "string") {
      try {
        row[name] = type.endsWith("[]") ? parseArray(text, type.slice(0, -2)) : parseJson(text);
      } catch {
        // The text stays: the row may be older than a migration, and SQLite enforces no type.
      }
    }
  }
  return row;
}

/**
 * Like `JSON.parse`, but integers beyond 2^53 become a `bigint`.
 * @param {string} text
 */
function parseJson(text) {
  const value = JSON.parse(text);
  // The column may hold any JSON, so no marker is safe. A second copy has these integers as strings instead.
  const quoted = wrapLargeIntegers(text, (digits) => `"${digits}"`);
  return quoted === text ? value : restoreIntegers(value, JSON.parse(quoted));
}

/** @type {(rounded: any, quoted: any) => unknown} */
function restoreIntegers(rounded, quoted) {
  if (typeof rounded === "number" && typeof quoted === "string") {
    return BigInt(quoted);
  }
  if (rounded !== null && typeof rounded === "object") {
    for (const key of Object.keys(rounded)) {
      rounded[key] = restoreIntegers(rounded[key], quoted[key]);
    }
  }
  return rounded;
}

/**
 * Parses PostgreSQL's text of an array, with any number of dimensions.
 * @param {string} text
 * @param {string} type The type of the elements.
 */
function parseArray(text, type) {
  const delimiter = type === "box" ? ";" : ",";
  // Bounds come first if an index does not start at 1.
  let at = /^(\[-?\d+:-?\d+])+=/.exec(text)?.[0].length ?? 0;

  /** @returns {unknown[]} */
  function list() {
    const items = [];
    expectSyntax(text[at++] === "{");
    while (text[at] !== "}") {
      expectSyntax(items.length === 0 || text[at++] === delimiter);
      items.push(text[at] === "{" ? list() : text[at] === '"' ? quoted() : bare());
    }
    at++;
    return items;
  }

  function quoted() {
    const start = ++at;
    while (text[at] !== '"') {
      expectSyntax(at < text.length);
      at += text[at] === "\\" ? 2 : 1;
    }
    return parseElement(text.slice(start, at++).replace(/\\(.)/gs, "$1"), type);
  }

  function bare() {
    const start = at;
    while (text[at] !== delimiter && text[at] !== "}") {
      expectSyntax(at++ < text.length);
    }
    expectSyntax(at > start);
    const word = text.slice(start, at);
    return word === "NULL" ? null : parseElement(word, type);
  }

  const array = list();
  expectSyntax(at === text.length);
  return array;
}

/**
 * Returns the value that a column of this type would have.
 * @param {string} text
 * @param {string} type
 */
function parseElement(text, type) {
  switch (type) {
    case "smallint":
    case "integer":
    case "bigint":
      expectSyntax(/^-?\d+$/.test(text));
      return Number.isSafeInteger(Number(text)) ? Number(text) : BigInt(text);
    case "real":
    case "double precision":
      expectSyntax(text === "NaN" || !Number.isNaN(Number(text)));
      return Number(text);
    case "boolean":
      expectSyntax(text === "t" || text === "f");
      return text === "t";
    case "bytea":
      expectSyntax(/^\\x[\da-f]*$/.test(text));
      return fromHex(text.slice(2));
    case "json":
    case "jsonb":
      return parseJson(text);
    default:
      return text;
  }
}

/** @param {boolean} isValid */
function expectSyntax(isValid) {
  if (!isValid) {
    throw new SyntaxError("the text is not an array of this type");
  }
}
