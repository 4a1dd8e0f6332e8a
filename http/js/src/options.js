// The checks of options, and their encoding as parameters.

import { percentEncode } from "./bytes.js";
import { tablePrefix } from "./keys.js";
/** @import { Bytes, Options, Selector, Where } from "./types.js" */

export const SELECTOR_OPTIONS = ["key", "prefix", "range", "table", "where", "last"];
const COMMON_OPTIONS = [...SELECTOR_OPTIONS, "prev", "token", "credentials", "background"];
export const MAP_OPTIONS = [...COMMON_OPTIONS, "parse", "typed"];
export const WATCH_OPTIONS = [...COMMON_OPTIONS, "state", "after", "signal", "onStatus", "onFreshness"];

/** @param {string} message */
const warn = (message) => console.warn(`kvwatch: ${message}`);

/**
 * No message repeats the URL, because it may contain a secret.
 * @param {string | URL} url
 */
export function endpointOf(url) {
  const endpoint = parseUrl(url);
  if (!endpoint || !/^https?:$/.test(endpoint.protocol) || endpoint.username || endpoint.password) {
    throw new TypeError("the URL must start with http:// or https://, and have no login: use the option `token`");
  }
  endpoint.pathname = endpoint.pathname.replace(/\/?$/, "/v1/watch");
  return endpoint;
}

/** @param {string | URL} url */
function parseUrl(url) {
  try {
    return new URL(url, globalThis.location?.href);
  } catch {
    return undefined;
  }
}

/**
 * Refuses a query or an option that would be ignored, because the watch would then have all rows, or those of a visitor.
 * @param {Options} options
 * @param {string[]} known
 * @param {string | URL} [url]
 */
export function checkOptions(options, known, url = "") {
  const refusal = (/** @type {string} */ mistake) => new TypeError(`${mistake}. The options are ${known.join(", ")}`);
  // The page's own address may have any query, such as the code of a login.
  if (parseUrl(url)?.search && parseUrl(url)?.href.split("#")[0] !== globalThis.location?.href.split("#")[0]) {
    throw refusal("the URL has a query, which would be ignored: remove it, and pass options instead");
  }
  for (const [name, value] of Object.entries(options).filter(([, value]) => value !== undefined)) {
    if (!known.includes(name)) {
      throw refusal(`the option "${name}" is unknown`);
    }
    // The empty text is a key, and the prefix of all keys. `last: 0` has its own message.
    const isEmpty = ["key", "prefix", "last"].includes(name) ? value === null : !value;
    if (isEmpty && SELECTOR_OPTIONS.includes(name)) {
      throw refusal(`the option "${name}" is ${JSON.stringify(value)}: wait for its value, or leave it out`);
    }
  }
  return options;
}

/** @param {Selector} selector */
export function encodeKeys({ key, prefix, range, table, where, last }) {
  /** @type {(name: string, values: Bytes | Bytes[] | undefined) => string[]} */
  const encode = (name, values = []) =>
    [values].flat().map((value) => {
      if (typeof value !== "string" && !ArrayBuffer.isView(value)) {
        warn(`"${name}" must be a string or a Uint8Array: other values select the wrong keys`);
      }
      return `${name}=${percentEncode(value)}`;
    });
  const selectors = [encode("key", key), encode("prefix", prefix), encode("from", range?.from), encode("to", range?.to)].flat();
  if (table && typeof table !== "string") {
    throw new TypeError('"table" must be one name: for several, call `select` with a list');
  }
  if (table && !where && last === undefined) {
    selectors.push(...encode("prefix", tablePrefix(table)));
  }
  if (selectors.length === 0 && (table && where ? [where].flat().length === 0 : key || prefix)) {
    throw new RangeError("an empty list selects no key: leave the selectors out to watch every key");
  }
  if (range && range.from === undefined) {
    warn('a range needs a start: write { from: "a", to: "b" }');
  }
  return selectors;
}

/**
 * The server spells these keys, because only it knows their columns.
 * @param {Selector} selector
 */
export function encodeRows({ table, where, last }) {
  const isWindow = last !== undefined;
  if (isWindow && !(table && Number.isSafeInteger(last) && last > 0)) {
    throw new TypeError('"last" needs a table and a positive integer: write { table: "posts", last: 50 }');
  }
  if (where && !table) {
    throw new TypeError('"where" needs a table: write { table: "todos", where: { user_id: 7 } }');
  }
  for (const [name, value] of [where ?? []].flat().flatMap(Object.entries)) {
    if (value === undefined) {
      warn(`"${name}" in "where" is undefined: wait for its value before you open the map`);
    }
  }
  /** @type {(column: [string, unknown]) => string} */
  const encode = ([name, value]) => `${JSON.stringify(name)}:${typeof value === "bigint" ? value : JSON.stringify(value ?? null)}`;
  const limit = isWindow ? `,"last":${last}` : "";
  const toJson = (/** @type {Where} */ one) => `{"table":${JSON.stringify(table)},"where":{${Object.entries(one).map(encode).join()}}${limit}}`;
  return table && (where || isWindow) ? [where ?? {}].flat().map((one) => `rows=${percentEncode(toJson(one))}`) : [];
}
