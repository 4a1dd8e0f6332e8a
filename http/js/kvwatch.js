// A client of a kvwatch server, for browsers and Node 20 or newer. It has no dependencies.
//
//   import { LiveMap, parseRow } from "./kvwatch.js";
//   const settings = new LiveMap("http://127.0.0.1:8080", { prefix: "settings/", parse: parseRow });
//   settings.addEventListener("change", () => console.log(settings.get("settings/theme")));
//
// Generated from http/js/src by "npm run build".

/** @typedef {string | Uint8Array} Bytes A string if the bytes are UTF-8. */

/**
 * @typedef {object} Change
 * @property {Bytes} key
 * @property {Bytes | null} value `null` for a delete.
 * @property {Bytes | null} [prev] `null` if the key did not exist, and missing if that is unknown.
 */

/**
 * An item of a watch. Pass its `bookmark` as `after` to resume behind it. Revisions are decimal strings.
 *
 * - `state` replaces everything received before.
 * - `changes` is one whole transaction.
 * - `progress` only moves the bookmark. Without `state`, the first one says that the watch exists.
 * - `reset` says that changes are missing, and why. A watch with `state` gets a new state instead.
 *
 * @typedef {{ bookmark: string } & (
 *   | { type: "state", revision: string, entries: { key: Bytes, value: Bytes, revision: string }[] }
 *   | { type: "changes", revision: string, changes: Change[] }
 *   | { type: "progress" }
 *   | { type: "reset", reason: string }
 * )} Update
 */

/**
 * "stale" means that the server is reachable, but its source is not live, or the age exceeds its bound. Changes may be
 * missing until it is "live" again.
 * @typedef {"connecting" | "live" | "stale" | "paused"} Status
 */

/**
 * @typedef {object} Freshness In milliseconds.
 * @property {number} age The watch has every change that is older than this. It grows until the next proof.
 * @property {number} staleAfter The age above which the watch is "stale".
 */

/** @typedef {Record<string, null | boolean | number | bigint | Bytes>} Row A row of any table, by its columns. */

/** @typedef {Record<string, string | number | bigint | boolean>} Where A value for each column. */

/** @typedef {string | null | undefined} Token A bearer token, if the user has one. */

/**
 * Returns the token for a new connection. After a refusal it is called again, with the backoff and with `refused`:
 * bypass the cache of your login library then.
 * @typedef {((last: { refused: boolean }) => Token | Promise<Token>) | (() => Token | Promise<Token>)} TokenSource
 */

/**
 * @typedef {object} Options Selectors form a union. Without one, the watch has every permitted key.
 * @property {Bytes | Bytes[]} [key]
 * @property {Bytes | Bytes[]} [prefix]
 * @property {{ from: Bytes, to?: Bytes }} [range] From a key up to, but not including, another.
 * @property {string} [table] The rows of this table.
 * @property {Where | Where[]} [where] Only those rows of `table`. It needs `kvwatch serve --key` with these columns.
 * @property {number} [last] Only this many of those rows, with the greatest keys, and all that come later. It needs `state`.
 * @property {boolean} [state] Begin with the current keys, and send them again after missed changes.
 * @property {string} [after] The bookmark of an earlier watch with the same selectors.
 * @property {boolean} [prev] Add previous values.
 * @property {Token | TokenSource} [token] A bearer token. A function is called for each connection.
 * @property {RequestCredentials} [credentials] As in `fetch`: "include" sends cookies to another origin.
 * @property {boolean} [background] Stay connected while the page is hidden.
 * @property {AbortSignal} [signal] Ends the watch without an error.
 * @property {(status: Status, error?: unknown) => void} [onStatus] The error is why the last connection failed. A
 *   resumed watch is "live" after its missed changes. With `state`, it says so just before the last of them.
 * @property {(freshness: Freshness | undefined) => void} [onFreshness] Gets each proof, or `undefined` if there is none.
 */

/** @typedef {Pick<Options, "key" | "prefix" | "range" | "table" | "where" | "last">} Selector */

/** @typedef {{ name: string, id: string | undefined, data: string }} Message */

/** @param {Bytes} bytes */
function percentEncode(bytes) {
  const escapeByte = (/** @type {number} */ byte) => `%${byte.toString(16).padStart(2, "0")}`;
  return typeof bytes === "string" ? encodeURIComponent(bytes) : Array.from(bytes, escapeByte).join("");
}

/** @param {string} text */
const fromBase64 = (text) => Uint8Array.from(atob(text), (byte) => byte.charCodeAt(0));

/**
 * Names a key in a `Map`, which would compare arrays by identity. No text starts with a lone surrogate.
 * @param {Bytes} key
 */
function identify(key) {
  try {
    return typeof key === "string" ? key : new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(key);
  } catch {
    return `\udc00${percentEncode(key)}`;
  }
}

/**
 * Returns one character per byte. Such strings sort as the bytes do.
 * @param {Bytes} bytes
 */
function toBinary(bytes) {
  if (typeof bytes === "string" && /^[ -~]*$/.test(bytes)) {
    return bytes;
  }
  let binary = "";
  for (const byte of typeof bytes === "string" ? new TextEncoder().encode(bytes) : bytes) {
    binary += String.fromCharCode(byte);
  }
  return binary;
}

/** @type {(one: Bytes, other: Bytes) => boolean} */
function areEqual(one, other) {
  if (typeof one === "string" || typeof other === "string") {
    return one === other;
  }
  return one.length === other.length && one.every((byte, nth) => byte === other[nth]);
}

/** @param {string} text */
const fromHex = (text) => Uint8Array.from(text.match(/../g) ?? [], (byte) => parseInt(byte, 16));

/** @param {string} table */
const tablePrefix = (table) => `${table.replaceAll("%", "%25").replaceAll("/", "%2F")}/`;

/**
 * Returns the prefix of a key's table.
 * @param {Bytes} key
 */
function prefixOf(key) {
  const text = typeof key === "string" ? key : new TextDecoder().decode(key);
  return text.slice(0, text.indexOf("/") + 1);
}

/**
 * Returns the normal form of a primary key.
 * @param {Row[string][]} columns
 */
const normalize = (columns) => columns.map(normalizeColumn).join();

/** @param {Row[string]} value */
function normalizeColumn(value) {
  if (typeof value === "boolean") {
    return value ? '"t"' : '"f"';
  }
  if (typeof value === "string" || Number.isNaN(value)) {
    return JSON.stringify(`${value}`);
  }
  if (ArrayBuffer.isView(value)) {
    return `[${value.join()}]`;
  }
  return typeof value === "number" && Number.isInteger(value) ? `${BigInt(value)}` : `${value}`;
}

/**
 * Returns the normal form of a key's last columns. `--key` and `--grant` put other columns before the primary key.
 * @param {Bytes} key
 * @param {number} count
 */
function primaryKeyOf(key, count) {
  const binary = toBinary(key);
  return normalize(binary.slice(binary.indexOf("/") + 1).split(",").slice(-count).map(parseKeyColumn));
}

/** @param {string} column One character per byte. */
function parseKeyColumn(column) {
  if (column === "NULL") {
    return null;
  }
  if (/^(0|-?[1-9]\d*)$/.test(column) && BigInt.asIntN(64, BigInt(column)) === BigInt(column)) {
    return BigInt(column);
  }
  if (/^x'([\dA-F]{2})*'$/.test(column)) {
    return fromHex(column.slice(2, -1));
  }
  const real = Number(column.replace("inf", "Infinity"));
  if (!Number.isNaN(real) && spellReal(real) === column) {
    return real;
  }
  const text = column.replace(/^'(.*)'$/s, "$1").replaceAll("%2C", ",").replaceAll("%25", "%");
  if (!/[\x80-\xff]/.test(text)) {
    return text;
  }
  const bytes = Uint8Array.from(text, (byte) => byte.charCodeAt(0));
  const decoded = identify(bytes);
  return toBinary(decoded) === text ? decoded : bytes;
}

/**
 * Spells a number as Rust's `{:?}` does. Any other spelling in a key is text.
 * @param {number} real
 */
function spellReal(real) {
  if (real === 0) {
    return Object.is(real, -0) ? "-0.0" : "0.0";
  }
  if (Math.abs(real) < 1e-4 || Math.abs(real) >= 1e16) {
    return real.toExponential().replace("+", "").replace("Infinity", "inf");
  }
  return Number.isInteger(real) ? `${real}.0` : `${real}`;
}

/**
 * Wraps the integers of a JSON text that a number would round.
 * @param {string} text
 * @param {(digits: string) => string} wrap
 */
function wrapLargeIntegers(text, wrap) {
  if (!/\d{16}/.test(text)) {
    return text;
  }
  let isInString = false;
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
function parseRow(value) {
  const text = typeof value === "string" ? value : new TextDecoder("utf-8", { fatal: true }).decode(value);
  const json = JSON.parse(wrapLargeIntegers(text, (digits) => `{"integer":"${digits}"}`));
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

/**
 * Returns the names and types of the columns to convert, by their table's prefix.
 * @param {Record<string, Record<string, string>>} tables
 */
function convertibleColumns(tables) {
  const isConvertible = (/** @type {[string, string]} */ [, type]) => /^jsonb?$|\[]$/.test(type);
  return new Map(Object.entries(tables).map(([table, types]) => [tablePrefix(table), Object.entries(types).filter(isConvertible)]));
}

/**
 * Replaces the text of these columns with values.
 * @param {any} row
 * @param {[string, string][]} [columns]
 */
function convertColumns(row, columns = []) {
  for (const [name, type] of columns) {
    const text = row?.[name];
    if (typeof text === "string") {
      try {
        row[name] = type.endsWith("[]") ? parseArray(text, type.slice(0, -2)) : parseJson(text);
      } catch {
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

/** One version of a row. */
class HeldRow {
  /** @type {[low: number, high: number] | undefined} Computed for the first digests that contain the row. */
  hash;
  /** @type {[Bytes, any] | undefined} */
  #entry;
  #source;

  /**
   * @param {Bytes} key
   * @param {Bytes | Row} source The value as the server has sent it, or an object whose JSON is exactly that.
   * @param {any} parsed
   */
  constructor(key, source, parsed) {
    this.key = key;
    this.#source = source;
    this.parsed = parsed;
  }

  /** @returns {Bytes} The value as the server has sent it. */
  get raw() {
    const source = this.#source;
    return typeof source === "string" || source instanceof Uint8Array ? source : JSON.stringify(source);
  }

  /** Like `raw`, for a caller that may change the bytes. */
  get value() {
    const { raw } = this;
    return typeof raw === "string" ? raw : raw.slice();
  }

  /** Made on demand, because the views of tables need none. */
  get entry() {
    return (this.#entry ??= [this.key, this.parsed]);
  }
}

/** The change of one key. An insert has no `before`, and a delete no `after`. */
class Replacement {
  /**
   * @param {Bytes} key
   * @param {HeldRow | undefined} before
   * @param {HeldRow | undefined} after
   */
  constructor(key, before, after) {
    this.key = key;
    this.id = identify(key);
    this.before = before;
    this.after = after;
  }
}

/** The rows of a map, each with its raw and its parsed value. */
class Content {
  /** @type {Map<string, HeldRow>} */
  rows = new Map();
  hasState = false;
  /** @type {string | undefined} The server's name for the known column types, if the map wants them. */
  typesTag;
  #parse;
  #columns = convertibleColumns({});
  /** @type {Set<string>} The prefixes of the tables whose rows were parsed with other types. */
  #retyped = new Set();

  /**
   * @param {(value: Bytes) => any} parse
   * @param {boolean} isTyped
   */
  constructor(parse, isTyped) {
    this.#parse = parse;
    this.typesTag = isTyped ? "" : undefined;
  }

  /**
   * Takes new column types. They apply with the next update.
   * @param {{ tag: string, tables: Record<string, Record<string, string>> } | undefined} types
   */
  setTypes(types) {
    if (!types || this.typesTag === undefined) {
      return;
    }
    const columns = convertibleColumns(types.tables);
    for (const [prefix, converted] of columns) {
      if (JSON.stringify(converted) !== JSON.stringify(this.#columns.get(prefix) ?? [])) {
        this.#retyped.add(prefix);
      }
      this.#columns.set(prefix, converted);
    }
    this.typesTag = types.tag;
  }

  /**
   * Applies an update, and returns its effect. An exception in `parse` leaves all rows as they were.
   * @param {Update} update
   */
  apply(update) {
    const replacements = update.type === "state" ? this.#replace(update.entries) : this.#change(update.type === "changes" ? update.changes : []);
    this.#retyped.clear();
    return replacements;
  }

  /** @param {{ key: Bytes, value: Bytes }[]} entries */
  #replace(entries) {
    const rows = new Map();
    const replacements = [];
    for (const entry of entries) {
      const { key } = entry;
      const id = identify(key);
      const before = this.rows.get(id);
      const isSame = before && (before === entry || areEqual(before.raw, entry.value));
      const after = isSame && !this.#isRetyped(key) ? before : this.#hold(key, entry.value);
      rows.set(id, after);
      if (after !== before) {
        replacements.push(new Replacement(key, before, after));
      }
    }
    this.rows.forEach((row, id) => {
      if (!rows.has(id)) {
        replacements.push(new Replacement(row.key, row, undefined));
      }
    });
    this.rows = rows;
    this.hasState = true;
    return replacements;
  }

  /** @param {{ key: Bytes, value: Bytes | null }[]} changes */
  #change(changes) {
    const retyped = this.#retyped.size > 0 ? [...this.rows.values()].filter(({ key }) => this.#isRetyped(key)) : [];
    const all = [...retyped.map(({ key, raw }) => ({ key, value: raw })), ...changes];
    const replacements = all.map(({ key, value }) => new Replacement(key, undefined, value === null ? undefined : this.#hold(key, value)));
    for (const replacement of replacements) {
      replacement.before = this.rows.get(replacement.id);
      setOrDelete(this.rows, replacement.id, replacement.after);
    }
    return replacements;
  }

  /** @param {Bytes} key */
  #isRetyped(key) {
    return this.#retyped.size > 0 && this.#retyped.has(prefixOf(key));
  }

  /**
   * @param {Bytes} key
   * @param {Bytes} raw
   */
  #hold(key, raw) {
    const copy = typeof raw === "string" ? raw : raw.slice();
    const parsed = this.#parse.call(undefined, raw);
    const source = this.#parse === parseRow && isJsonOf(raw, parsed) ? { ...parsed } : copy;
    return new HeldRow(key, source, this.typesTag ? convertColumns(parsed, this.#columns.get(prefixOf(key))) : parsed);
  }
}

/**
 * Returns a state for listeners. The text of its kept rows is made on demand, because few of them read it.
 * @param {Extract<Update, { type: "state" }>} state
 */
function withPlainEntries({ entries: rows, ...state }) {
  /** @type {typeof rows | undefined} */
  let entries;
  const plain = (/** @type {typeof rows[0]} */ { key, value, revision = state.revision }) => ({ key, value, revision });
  return {
    ...state,
    get entries() {
      return (entries ??= rows.map(plain));
    },
    set entries(replacement) {
      entries = replacement;
    },
  };
}

/** @type {(text: Bytes, row: Row) => boolean} */
function isJsonOf(text, row) {
  const isPlain = (/** @type {Row[string]} */ cell) => typeof cell !== "bigint" && !ArrayBuffer.isView(cell);
  return Object.values(row).every(isPlain) && JSON.stringify(row) === text;
}

/** @type {(rows: Map<string, HeldRow>, id: string, row: HeldRow | undefined) => void} */
function setOrDelete(rows, id, row) {
  if (row) {
    rows.set(id, row);
  } else {
    rows.delete(id);
  }
}

const SELECTOR_OPTIONS = ["key", "prefix", "range", "table", "where", "last"];
const COMMON_OPTIONS = [...SELECTOR_OPTIONS, "prev", "token", "credentials", "background"];
const MAP_OPTIONS = [...COMMON_OPTIONS, "parse", "typed"];
const WATCH_OPTIONS = [...COMMON_OPTIONS, "state", "after", "signal", "onStatus", "onFreshness"];

/** @param {string} message */
const warn = (message) => console.warn(`kvwatch: ${message}`);

/**
 * No message repeats the URL, because it may contain a secret.
 * @param {string | URL} url
 */
function endpointOf(url) {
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
function checkOptions(options, known, url = "") {
  const refusal = (/** @type {string} */ mistake) => new TypeError(`${mistake}. The options are ${known.join(", ")}`);
  if (parseUrl(url)?.search && parseUrl(url)?.href.split("#")[0] !== globalThis.location?.href.split("#")[0]) {
    throw refusal("the URL has a query, which would be ignored: remove it, and pass options instead");
  }
  for (const [name, value] of Object.entries(options).filter(([, value]) => value !== undefined)) {
    if (!known.includes(name)) {
      throw refusal(`the option "${name}" is unknown`);
    }
    const isEmpty = ["key", "prefix", "last"].includes(name) ? value === null : !value;
    if (isEmpty && SELECTOR_OPTIONS.includes(name)) {
      throw refusal(`the option "${name}" is ${JSON.stringify(value)}: wait for its value, or leave it out`);
    }
  }
  return options;
}

/** @param {Selector} selector */
function encodeKeys({ key, prefix, range, table, where, last }) {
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
function encodeRows({ table, where, last }) {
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

/**
 * Computes SipHash-2-4, with each 64-bit word in two halves.
 * @param {DataView} key 16 bytes.
 * @param {DataView} message It needs 8 more bytes than `length`, which this function overwrites.
 * @param {number} length
 * @returns {[low: number, high: number]}
 */
function sipHash(key, message, length) {
  const padded = length - (length % 8) + 8;
  message.setBigUint64(length, 0n);
  message.setUint8(padded - 1, length);
  let v0Low = key.getInt32(0, true) ^ 0x70736575;
  let v0High = key.getInt32(4, true) ^ 0x736f6d65;
  let v1Low = key.getInt32(8, true) ^ 0x6e646f6d;
  let v1High = key.getInt32(12, true) ^ 0x646f7261;
  let v2Low = key.getInt32(0, true) ^ 0x6e657261;
  let v2High = key.getInt32(4, true) ^ 0x6c796765;
  let v3Low = key.getInt32(8, true) ^ 0x79746573;
  let v3High = key.getInt32(12, true) ^ 0x74656462;
  let spare = 0;
  for (let at = 0; at <= padded; at += 8) {
    const isFinal = at === padded;
    const low = isFinal ? 0 : message.getInt32(at, true);
    const high = isFinal ? 0 : message.getInt32(at + 4, true);
    v3Low ^= low;
    v3High ^= high;
    v2Low ^= isFinal ? 0xff : 0;
    for (let round = 0; round < (isFinal ? 4 : 2); round++) {
      spare = (v0Low + v1Low) | 0;
      v0High = (v0High + v1High + Number(spare >>> 0 < v0Low >>> 0)) | 0;
      v0Low = spare;
      spare = v1Low;
      v1Low = ((v1Low << 13) | (v1High >>> 19)) ^ v0Low;
      v1High = ((v1High << 13) | (spare >>> 19)) ^ v0High;
      spare = v0Low;
      v0Low = v0High;
      v0High = spare;
      spare = (v2Low + v3Low) | 0;
      v2High = (v2High + v3High + Number(spare >>> 0 < v2Low >>> 0)) | 0;
      v2Low = spare;
      spare = v3Low;
      v3Low = ((v3Low << 16) | (v3High >>> 16)) ^ v2Low;
      v3High = ((v3High << 16) | (spare >>> 16)) ^ v2High;
      spare = (v0Low + v3Low) | 0;
      v0High = (v0High + v3High + Number(spare >>> 0 < v0Low >>> 0)) | 0;
      v0Low = spare;
      spare = v3Low;
      v3Low = ((v3Low << 21) | (v3High >>> 11)) ^ v0Low;
      v3High = ((v3High << 21) | (spare >>> 11)) ^ v0High;
      spare = (v2Low + v1Low) | 0;
      v2High = (v2High + v1High + Number(spare >>> 0 < v2Low >>> 0)) | 0;
      v2Low = spare;
      spare = v1Low;
      v1Low = ((v1Low << 17) | (v1High >>> 15)) ^ v2Low;
      v1High = ((v1High << 17) | (spare >>> 15)) ^ v2High;
      spare = v2Low;
      v2Low = v2High;
      v2High = spare;
    }
    v0Low ^= low;
    v0High ^= high;
  }
  return [v0Low ^ v1Low ^ v2Low ^ v3Low, v0High ^ v1High ^ v2High ^ v3High];
}

const FIRST_RETRY = 250;
const LONGEST_RETRY = 10_000;
const LONGEST_LOGIN_CHECK = 8000;
/** Timers stand still during a suspend, so a wait compares the clocks this often. */
const CLOCK_CHECK = 1000;
/** After a wake-up, a silence of this length counts as a failure. A server that waits sends a comment each second. */
const SILENCE_AFTER_WAKE = 2000;

/** The window, or a worker's scope. */
const network = () => globalThis.document?.defaultView ?? (globalThis instanceof EventTarget ? globalThis : undefined);

/**
 * Calls `expire` after the delay, or far sooner after a wake-up: a suspend, `online`, or one of these events. Whatever the
 * caller waits for has probably died then. Returns a function that cancels the timer.
 * @param {number} delay
 * @param {(hasWoken: boolean) => void} expire
 * @param {Record<string, EventTarget | null | undefined>} [events]
 * @param {number} [wokenDelay] The delay after a wake-up.
 */
function startTimer(delay, expire, events, wokenDelay = SILENCE_AFTER_WAKE) {
  const wakeUps = Object.entries({ online: network(), ...events });
  const start = { wall: Date.now(), monotonic: performance.now() };
  let hasWoken = false;
  let timer = setTimeout(check, Math.min(delay, CLOCK_CHECK));
  wakeUps.forEach(([event, target]) => target?.addEventListener(event, check));

  /** @param {Event} [event] */
  function check(event) {
    const monotonic = performance.now() - start.monotonic;
    const elapsed = Math.max(monotonic, Date.now() - start.wall);
    hasWoken ||= Boolean(event) || elapsed - monotonic > CLOCK_CHECK;
    const left = (hasWoken ? Math.min(delay, wokenDelay) : delay) - elapsed;
    if (left > 0) {
      clearTimeout(timer);
      timer = setTimeout(check, Math.min(left, CLOCK_CHECK));
    } else {
      cancel();
      expire(hasWoken);
    }
  }

  function cancel() {
    clearTimeout(timer);
    wakeUps.forEach(([event, target]) => target?.removeEventListener(event, check));
  }
  return cancel;
}

/**
 * Waits before a retry, until the signal or an event at the latest.
 * @param {number} failures
 * @param {AbortSignal | undefined} signal
 * @param {Record<string, EventTarget | null | undefined>} [events]
 */
function backOff(failures, signal, events) {
  const delay = Math.min(FIRST_RETRY * 2 ** failures, LONGEST_RETRY) * (0.5 + Math.random() / 2);
  return waitFor(signal, { online: network(), ...events }, delay);
}

/**
 * Waits until a visitor should check for a login again, or a map should ask again for the token of `select`.
 * @param {number} checks
 * @param {number} waited
 * @param {AbortSignal} signal
 */
function waitForLogin(checks, waited, signal) {
  return waitFor(signal, { online: network() }, Math.max(Math.min(FIRST_RETRY * 2 ** checks, LONGEST_LOGIN_CHECK) - waited, 0));
}

/**
 * Waits for the signal, an event or the delay, whichever comes first.
 * @param {AbortSignal | undefined} signal
 * @param {Record<string, EventTarget | null | undefined>} [events] The target of each event.
 * @param {number} [delay]
 * @returns {Promise<void>}
 */
function waitFor(signal, events = {}, delay) {
  return new Promise((resolve) => {
    const cancel = delay === undefined ? undefined : startTimer(delay, done);
    function done() {
      cancel?.();
      signal?.removeEventListener("abort", done);
      Object.entries(events).forEach(([event, target]) => target?.removeEventListener(event, done));
      resolve();
    }
    signal?.addEventListener("abort", done);
    Object.entries(events).forEach(([event, target]) => target?.addEventListener(event, done));
    if (signal?.aborted) {
      done();
    }
  });
}

/** Lets other tasks run. A timer would take a second on a hidden page. */
async function nextTask() {
  const { port1, port2 } = new MessageChannel();
  await new Promise((resolve) => {
    port1.onmessage = resolve;
    port2.postMessage(null);
  });
  port1.close();
}

/**
 * Rejects once the signal is aborted. Node's own read may never settle if the abort meets the end of a compressed body.
 * @template T
 * @param {Promise<T>} promise
 * @param {AbortSignal} signal
 * @returns {Promise<T>}
 */
function unlessAborted(promise, signal) {
  return new Promise((resolve, reject) => {
    const abort = () => reject(signal.reason);
    signal.addEventListener("abort", abort);
    promise.then(resolve, reject).finally(() => signal.removeEventListener("abort", abort));
    if (signal.aborted) {
      abort();
    }
  });
}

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
function areWorthDigests(rows) {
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
async function digest(rows, salt, signal) {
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
    if (buffer.length < 3 * sizeOf(row)) {
      buffer = new Uint8Array(4 * sizeOf(row));
      view = new DataView(buffer.buffer);
    }
    const keyEnd = write(row.key, 4);
    view.setUint32(0, keyEnd - 4, true);
    return sipHash(secret, view, write(row.raw, keyEnd));
  };
}

/** Proxies refuse long URLs, so longer parameters go into the body. */
const LONGEST_QUERY = 2000;
/** A longer token may not fit into the 8 KiB that nginx allows for a header. */
const LONGEST_TOKEN = 8000;

/** The status of each refusal of a kvwatch server. "denied" has any. */
const REFUSALS = new Map(
  Object.entries({ bad_request: 400, no_state: 400, not_followed: 400, forbidden: 403, host: 403, origin: 403, too_large: 413, busy: 503 }),
);

/** The server, or a proxy in front of it, has refused a watch. */
class RefusedError extends Error {
  /**
   * @param {string} message
   * @param {number} status The status of the response.
   * @param {string} [code] The server's name for the error, such as "forbidden". A proxy's refusal has none.
   */
  constructor(message, status, code) {
    super(message);
    this.name = "RefusedError";
    this.status = status;
    this.code = code;
  }
}

/**
 * @param {URL} endpoint
 * @param {Omit<Options, "token"> & { token: Token }} options
 * @param {{ inUrl: string[], parameters: string, isSecret?: boolean }} query Secret parameters stay out of the URL.
 */
async function request(endpoint, { token, credentials, signal }, { inUrl, parameters, isSecret }) {
  const url = new URL(endpoint);
  const headers = headersWith(token);
  /** @type {RequestInit} */
  const init = { headers, credentials, signal, cache: "no-store" };
  if (isSecret || parameters.length > LONGEST_QUERY) {
    if (!globalThis.location || globalThis.location.origin === url.origin) {
      headers.set("kvwatch-module", "1");
    }
    headers.set("content-type", "application/x-www-form-urlencoded");
    Object.assign(init, { method: "POST", body: parameters });
    url.search = inUrl.join("&");
  } else {
    url.search = [...inUrl, parameters].join("&");
  }
  const response = await fetch(url, init).catch((error) => {
    const cause = error.cause?.code ?? "fetch failed";
    throw signal?.aborted ? signal.reason : new TypeError(`the server is unreachable (${cause})${sizeHint(token)}`);
  });
  if (response.ok && response.body && /^text\/event-stream[ \t]*([;,]|$)/i.test(response.headers.get("content-type") ?? "")) {
    return response.body.getReader();
  }
  throw await refusalOf(response, token);
}

/** @param {Token} token */
function sizeHint(token) {
  const remedy = "proxies often allow 8 KiB: shorten its claims, or raise the limit";
  return token && token.length > LONGEST_TOKEN ? `: the token has ${token.length} bytes, and ${remedy}` : "";
}

/** @param {Token} token */
function headersWith(token) {
  try {
    return new Headers(token ? { authorization: `Bearer ${token}` } : {});
  } catch {
    throw new TypeError("the token must be one line of printable text");
  }
}

/**
 * Only the server's own explanation is passed on, because those of proxies often repeat the URL.
 * @param {Response} response
 * @param {Token} token
 */
async function refusalOf(response, token) {
  const { status } = response;
  const { error, message } = (response.ok ? undefined : await response.json().catch(() => undefined)) ?? {};
  if (typeof message === "string" && (error === "denied" || REFUSALS.get(error) === status)) {
    return new RefusedError(message.includes("v1/watch") ? error : message, status, error);
  }
  if (status === 414) {
    return new RefusedError("a proxy refuses the URL as too long: shorten the list in `where`, or raise its limit", status);
  }
  const question = status >= 500 ? "is the server still starting, or down behind a proxy?" : "is it a kvwatch server?";
  const hint = [400, 413, 431, 494].includes(status) ? sizeHint(token) : "";
  return new RefusedError(`the response has status ${status} and no stream${hint || `: ${question}`}`, status);
}

/** These statuses occur during a deployment, and say nothing about digests. */
const OUTAGE_STATUSES = [401, 408, 502, 503, 504];
/**
 * Each request with digests follows a plain one that has worked. If only those with digests fail, this many times in
 * a row, they are the cause. A failed preflight looks like an error of the network.
 */
const MOST_NETWORK_FAILURES = 2;
const MOST_OUTAGES = 5;
/** A transaction starts over with each connection. After this many attempts, a state replaces it, because that resumes. */
const MOST_CUTS = 2;

/** Adds the barrier, digests and column types to the requests of a map, and reads the server's responses to them. */
class Resume {
  #content;
  /** @type {Uint8Array | undefined} */
  #salt;
  /** @type {Awaited<ReturnType<typeof digest>> | undefined} Kept until the state is complete. */
  #digests;
  /** @type {{ key: Bytes, value: Bytes }[][]} The pages of an unfinished state on this connection. */
  #pages = [];
  /** @type {HeldRow[] | undefined} The rows to offer after an unfinished state. The map does not show them. */
  #salvaged;
  #isWithinTransaction = false;
  /** The connections that have ended within the next transaction. */
  #cuts = 0;
  /** @type {string | undefined} A hub that is not older than the map. */
  #hub;
  /** @type {{ hub?: string } | undefined} The first `hello` of this connection. */
  #hello;
  /** The failed requests with digests. After a refusal, the next state comes whole. */
  #failures = { network: 0, outages: 0, isRefused: false };

  /**
   * @param {Content} content
   * @param {Syncs} syncs
   * @param {Selections} selections
   */
  constructor(content, syncs, selections) {
    this.#content = content;
    this.syncs = syncs;
    this.selections = selections;
  }

  /**
   * Computes the digests for the next request. The rows cannot change meanwhile, because no connection is open.
   * @param {boolean} areDigestsWanted
   * @param {AbortSignal} signal
   */
  async prepare(areDigestsWanted, signal) {
    this.#digests = undefined;
    if (areDigestsWanted && this.#canOffer()) {
      try {
        this.#salt ??= crypto.getRandomValues(new Uint8Array(16));
        this.#digests = await digest(this.#offered(), this.#salt, signal);
      } catch {
        signal.throwIfAborted();
        this.#failures.isRefused = true;
      }
    }
  }

  #canOffer() {
    return !this.#failures.isRefused && areWorthDigests(this.#offered());
  }

  /** Whether requests leave the bookmark out. */
  get wantsState() {
    return this.#cuts >= MOST_CUTS;
  }

  /**
   * Returns the parameters of the request that is about to be sent.
   * @param {boolean} isSuccessor
   * @param {boolean} mayWait
   * @param {number} calls The number of calls of `sync` that its token serves.
   */
  begin(isSuccessor, mayWait, calls) {
    const { hasState, typesTag } = this.#content;
    const parameters = [`_hub=${percentEncode(this.#hub ?? "")}`];
    if (this.syncs.send(this.#hub, isSuccessor || mayWait, calls)) {
      parameters.push("_sync=true");
    } else if (hasState) {
      parameters.push("_sync=moved");
    }
    /** @type {Connection["offer"]} */
    let offer;
    if (this.#digests) {
      offer = "digests";
      parameters.push(`_have=${this.#digests.text}`);
    } else if (isSuccessor || this.#canOffer()) {
      offer = "ask";
      parameters.push("_have=ask");
    }
    if (typesTag !== undefined) {
      parameters.push(`_types=${percentEncode(typesTag)}`);
    }
    return { parameters, offer };
  }

  /** @param {Connection} connection Its response is a stream. */
  accept({ offer }) {
    if (offer === "digests") {
      this.forgetFailures();
    }
  }

  /**
   * Notes the failure of a connection. Returns whether it was a refusal of digests, which a plain request avoids.
   * @param {unknown} error
   * @param {Connection} connection
   */
  fallBack(error, { offer, hasStream }) {
    if (offer !== "digests" || hasStream) {
      return false;
    }
    const failures = this.#failures;
    if (error instanceof RefusedError) {
      failures.isRefused = !OUTAGE_STATUSES.includes(error.status) || ++failures.outages >= MOST_OUTAGES;
    } else {
      failures.isRefused = ++failures.network >= MOST_NETWORK_FAILURES;
    }
    return failures.isRefused;
  }

  /** @param {Message} message */
  read({ name, id, data }) {
    if (name === "hello") {
      const hello = JSON.parse(data);
      this.#content.setTypes(hello.types);
      if (!this.#hello) {
        this.#hello = hello;
        this.syncs.greet(hello);
        this.#hub = hello.synced && !id ? hello.hub : this.#hub;
      }
    } else if (name === "types") {
      this.#content.setTypes(JSON.parse(data));
    } else if (name === "reset") {
      this.#isWithinTransaction = false;
      this.#salvage();
    } else if (name === "ready") {
      this.#digests = undefined;
      this.#pages = [];
      this.#cuts = 0;
      this.forgetFailures();
    }
  }

  /** Notes that the map's next update is from this connection. */
  reach() {
    this.#hub = this.#hello?.hub;
    this.#salvaged = undefined;
  }

  /** @param {{ key: Bytes, value: Bytes }[]} entries */
  addPage(entries) {
    this.#pages.push(entries);
  }

  /** @param {boolean} [hasMore] Whether the transaction has more parts. */
  addPart(hasMore = false) {
    this.#isWithinTransaction = hasMore;
    this.#cuts = hasMore ? this.#cuts : 0;
    if (hasMore) {
      this.syncs.awaitRest();
    }
  }

  /** Keeps the progress of a connection that has ended. */
  disconnect() {
    this.#hello = undefined;
    this.syncs.disconnect();
    this.#salvage();
    this.#cuts += Number(this.#isWithinTransaction);
    this.#isWithinTransaction = false;
  }

  /** Pages come in the order of their keys, so they replace the offered rows up to the last key. */
  #salvage() {
    const arrived = this.#pages.splice(0).flat().map(({ key, value }) => new HeldRow(key, value, undefined));
    if (arrived.length > 0) {
      const last = toBinary(arrived[arrived.length - 1].key);
      this.#salvaged = arrived.concat([...this.#offered()].filter(({ key }) => toBinary(key) > last));
      if (!this.#digests) {
        this.forgetFailures();
      }
    }
  }

  #offered() {
    return this.#salvaged ?? this.#content.rows.values();
  }

  /**
   * Returns the rows of the runs that the server has named.
   * @param {{ first: number, last: number }} named
   */
  keep({ first, last }) {
    const runs = this.#digests?.runs;
    if (!runs?.[first] || !runs[last] || first > last) {
      this.#failures.isRefused = true;
      throw new Error("the server refers to rows that the map has not offered");
    }
    return runs.slice(first, last + 1).flat();
  }

  forgetFailures() {
    this.#failures = { network: 0, outages: 0, isRefused: false };
  }
}

/** The rows may belong to the wrong tenant, so the map reports the error and keeps asking for a token. It fires `change` for each new error. */
class Fallback extends EventTarget {
  /** @type {unknown} Why the map lacks the token. It is `undefined` if no token is missing. */
  error;
  /** How often the map has waited to ask again, on all connections. */
  retries = 0;
  /** The number of calls of `select` that the missing token must serve. */
  #selects = 0;

  get isActive() {
    return this.error !== undefined;
  }

  /**
   * @param {number} selects
   * @param {unknown} error
   */
  begin(selects, error) {
    this.#selects = selects;
    if (!this.isActive) {
      this.#report(error);
    }
  }

  /** @param {unknown} error Why a retry has failed. */
  noteFailure(error) {
    if (this.isActive) {
      this.#report(error);
    }
  }

  /** @param {Credential | undefined} credential The map has its rows. That ends the fallback, unless the credential is too old. */
  noteRows(credential) {
    if (this.isActive && credential?.token && credential.selects >= this.#selects) {
      this.retries = 0;
      this.#report(undefined);
    }
  }

  /** @param {unknown} error */
  #report(error) {
    this.error = error;
    this.dispatchEvent(new Event("change"));
  }
}

/** A bookmark is valid only for its keys, so each selection has its own position. */
class Selection {
  /** @type {string | undefined} The starts of the windows, from the last state. */
  window;
  /** @type {string | undefined} The reason of a reset that is still to be reported. */
  missed;
  /** Whether the map itself has asked for these rows again. */
  isReload = false;
  /** @type {string | undefined} The keys that the server has chosen. */
  #chosen;

  /**
   * @param {Selector[]} selectors
   * @param {string} [after]
   */
  constructor(selectors, after) {
    this.keys = selectors.flatMap(encodeKeys);
    /** The parameters that must be in the URL. */
    this.rows = selectors.flatMap(encodeRows);
    /** The selectors that name a table. */
    this.tables = selectors.filter(({ table }) => table);
    this.after = after;
  }

  withoutPosition() {
    return Object.assign(new Selection([]), { keys: this.keys, rows: this.rows, tables: this.tables, isReload: true });
  }

  /** @param {Selection} other */
  equals(other) {
    return `${[this.keys, this.rows]}` === `${[other.keys, other.rows]}`;
  }

  /**
   * @param {string} bookmark
   * @param {string} [window]
   */
  advance(bookmark, window = this.window) {
    this.after = bookmark;
    this.window = window;
    this.missed = undefined;
  }

  /**
   * Notes the keys of a `hello`. Returns whether the position holds for them.
   * @param {string} [keys]
   */
  accept(keys = this.#chosen) {
    if (keys === (this.#chosen ??= keys)) {
      return true;
    }
    this.#chosen = keys;
    this.after = undefined;
    this.missed = "other_keys";
    return false;
  }
}

/**
 * Refuses a table that the keys of a `hello` do not list. A `hello` without keys refuses nothing.
 * @param {Selector[]} selectors
 */
function checkTables(selectors, keys = "") {
  if (!keys.split("&").every((part) => /^prefix=[^/]+\/$/.test(part))) {
    return;
  }
  const listed = new URLSearchParams(keys).getAll("prefix");
  for (const { table = "", where, last } of selectors) {
    const spell = (/** @type {string} */ prefix) => (where || last ? prefix.toLowerCase().replace(/^.*\.|"/g, "") : prefix);
    if (!listed.map(spell).includes(spell(tablePrefix(table)))) {
      throw new RefusedError(`no rule grants the table "${table}": check its name`, 403, "forbidden");
    }
  }
}

/** The selection whose rows a map shows, and the one that it wants. It fires `select` when that changes. */
class Selections extends EventTarget {
  /** The number of calls of `select` so far. */
  count = 0;
  /** How many of them the token of the wanted selection serves, because it was asked for after them. */
  served = 0;
  fallback = new Fallback();
  #options;
  #beforeResolve;
  /** @type {Selection | undefined} */
  #shown;
  /** @type {Selection | undefined} That of the last call that has resolved, or the last one that was shown with its own token. */
  #settled;
  /** @type {Selection | undefined} */
  #wanted;
  /** @type {{ number: number, selection: Selection, resolve: () => void, reject: (error: unknown) => void }[]} */
  #calls = [];
  #hasRetried = false;
  /** @type {Set<string | undefined>} */
  #knownTables = new Set();

  /**
   * @param {Options} options
   * @param {() => void} [beforeResolve]
   */
  constructor(options, beforeResolve) {
    super();
    this.#options = options;
    this.#beforeResolve = beforeResolve;
  }

  /** Returns the wanted selection. Throws if that of the options is invalid. */
  wanted() {
    return (this.#wanted ??= new Selection([this.#options], this.#options.after));
  }

  /** The position of the shown rows. */
  get bookmark() {
    return this.#shown?.after;
  }

  /**
   * @param {(string | Selector)[]} items
   * @returns {Promise<void>}
   */
  select(items) {
    const selectors = items.map((item) => (typeof item === "string" ? { table: item } : checkOptions(item ?? {}, SELECTOR_OPTIONS)));
    if (selectors.length === 0 || selectors.some(({ table, key, prefix, range }) => !table && (key ?? prefix ?? range) === undefined)) {
      throw new TypeError('select needs a table, key, prefix or range in each item: for every key, write { prefix: "" }');
    }
    const selection = new Selection(selectors);
    const wanted = this.#wanted;
    const isEcho = wanted?.isReload && wanted.after !== undefined && this.#shown !== wanted;
    const isRepeat = (this.#calls.length > 0 || isEcho) && selection.equals(this.wanted());
    const number = isRepeat && isEcho ? this.count : ++this.count;
    if (!isRepeat) {
      this.#wanted = selection;
      this.dispatchEvent(new Event("select"));
    }
    return new Promise((resolve, reject) => this.#calls.push({ number, selection: this.wanted(), resolve, reject }));
  }

  /**
   * Returns the selectors of a waiting call whose tables the map has not had yet. Only these are checked, so that an open
   * page can still scroll and switch users after a table has lost its rule.
   * @param {Selection} selection
   */
  withNewTables(selection) {
    const isAwaited = selection !== this.#shown && this.#calls.some((call) => call.selection.equals(selection));
    return isAwaited ? selection.tables.filter(({ table }) => !this.#knownTables.has(table)) : [];
  }

  /** @param {Selection} selection The server has accepted it for a user. */
  noteTables(selection) {
    selection.tables.forEach(({ table }) => this.#knownTables.add(table));
  }

  get needsToken() {
    return this.served < this.count;
  }

  /** Loads the wanted rows again, because the token function has returned another token for them. */
  reload() {
    this.#wanted = this.wanted().withoutPosition();
    this.dispatchEvent(new Event("select"));
  }

  /** @param {Selection} selection The map has applied one of its updates. */
  reach(selection) {
    this.#shown = selection;
    this.#settled = this.needsToken && selection === this.#wanted ? this.#settled : selection;
    if (selection === this.#wanted && this.#calls[0]?.number <= this.served) {
      const calls = this.#takeServed();
      this.#hasRetried = false;
      this.#settled = this.needsToken ? calls[calls.length - 1].selection : selection;
      this.#beforeResolve?.();
      calls.forEach(({ resolve }) => resolve());
    }
  }

  #takeServed() {
    return this.#calls.splice(0, this.#calls.filter(({ number }) => number <= this.served).length);
  }

  /**
   * Lets the calls that are newer than a refused token ask for their own. The others wait for that only once.
   * @param {unknown} error
   */
  retry(error) {
    if (this.#hasRetried) {
      this.#takeServed().forEach(({ reject }) => reject(error));
    }
    this.#hasRetried = true;
    this.reload();
  }

  get canRevert() {
    return this.#shown !== undefined && this.#shown !== this.#wanted;
  }

  /** @param {unknown} error The refusal of the wanted selection. */
  revert(error) {
    if (this.#calls.length === 0) {
      this.#settled = this.#shown;
    }
    this.#wanted = !this.#settled || this.#settled === this.#shown ? this.#shown : this.#settled.withoutPosition();
    this.served = this.count;
    this.#hasRetried = false;
    this.reject(error);
  }

  /** @param {unknown} error */
  reject(error) {
    this.#calls.splice(0).forEach(({ reject }) => reject(error));
  }
}

/** @param {string} bookmark */
const revisionOf = (bookmark) => BigInt(bookmark.split("-")[1] ?? 0);

/** @param {string} bookmark */
const epochOf = (bookmark) => bookmark.split("-")[0];

/** @type {(message: Message) => string | undefined} */
const endReason = ({ name, data }) => (name === "end" ? JSON.parse(data).reason : undefined);

/**
 * Returns a function that joins messages to updates.
 *
 * A reset waits for the bookmark that follows it. A consumer that reloads its data then misses nothing, even if the
 * connection ends in between.
 * @param {Selection} selection
 * @param {Resume | undefined} resume With it, a state has the map's own rows in place of the entries that were not sent again.
 * @param {boolean} hasState
 * @returns {(message: Message) => Update | undefined}
 */
function assembler(selection, resume, hasState) {
  /** @type {any[]} */
  let parts = [];
  let reason = selection.missed;
  const take = () => parts.splice(0).flat();
  return ({ name, id: bookmark, data }) => {
    switch (name) {
      case "reset":
        [parts, reason] = [[], JSON.parse(data).reason];
        return undefined;
      case "state":
        parts.push(JSON.parse(data).entries.map(decodeChange));
        resume?.addPage(parts.at(-1));
        return undefined;
      case "keep":
        parts.push(resume?.keep(JSON.parse(data)) ?? []);
        resume?.addPage(parts.at(-1));
        return undefined;
      case "ready":
        reason = undefined;
        return bookmark ? { type: "state", bookmark, revision: JSON.parse(data).revision, entries: take() } : undefined;
      case "changes": {
        const { revision, changes, more } = JSON.parse(data);
        parts.push(changes.map(decodeChange));
        resume?.addPart(more);
        return bookmark && !more ? { type: "changes", bookmark, revision, changes: take() } : undefined;
      }
      case "lagged": {
        const at = hasState ? undefined : (bookmark ?? selection.after);
        return at ? { type: "reset", bookmark: at, reason: "lagged" } : undefined;
      }
      case "hello":
      case "progress": {
        if (!bookmark) {
          return undefined;
        }
        const missed = reason;
        reason = undefined;
        return missed ? { type: "reset", bookmark, reason: missed } : { type: "progress", bookmark };
      }
      default:
        return undefined;
    }
  };
}

/** @type {(change: any) => any} */
function decodeChange(change) {
  for (const field of ["key", "value", "prev"]) {
    if (`${field}64` in change) {
      change[field] = fromBase64(change[`${field}64`]);
      delete change[`${field}64`];
    }
  }
  return change;
}

/** `setTimeout` fires at once for a longer delay. */
const LONGEST_TIMER = 2 ** 31 - 1;

/**
 * @typedef {object} Call
 * @property {number} number Its place among all calls, from 1.
 * @property {"unsent" | "sent" | "confirmed"} stage
 * @property {(error?: unknown) => void} settle
 */

/**
 * The pending calls of `sync`. Only a request whose token was asked for after a call can confirm it.
 *
 * It fires `call` for each new call, and `settle` when a call ends or the connection has caught up.
 */
class Syncs extends EventTarget {
  /** The number of calls so far. */
  count = 0;
  /** @type {Set<Call>} */
  #calls = new Set();
  /** @type {string | undefined} The hub that has the commits of the confirmed calls. */
  #hub;
  /** @type {bigint | undefined} A revision of this connection that includes them. */
  #target;
  #asksForBarrier = false;
  #hasCaughtUp = false;
  /** @type {unknown} */
  #closeReason;
  #beforeResolve;

  /** @param {() => void} beforeResolve */
  constructor(beforeResolve) {
    super();
    this.#beforeResolve = beforeResolve;
  }

  get hasUnsent() {
    return this.#callsIn("unsent").length > 0;
  }

  get isPending() {
    return this.#calls.size > 0;
  }

  /** A connection first delivers its state or backlog and serves its own calls, so that new calls starve nothing. */
  get needsRequest() {
    return this.#hasCaughtUp && this.isPending && this.#callsIn("confirmed").length === 0;
  }

  /** @param {number} last */
  hasCallUpTo(last) {
    return [...this.#calls].some(({ number }) => number <= last);
  }

  /**
   * @param {number} timeout
   * @returns {Promise<void>}
   */
  add(timeout) {
    if (this.#closeReason !== undefined) {
      return Promise.reject(this.#closeReason);
    }
    return new Promise((resolve, reject) => {
      const expire = () => settle(new DOMException(`cannot sync: the map has not caught up within ${timeout} ms`, "TimeoutError"));
      const timer = setTimeout(expire, Math.min(timeout, LONGEST_TIMER));
      const settle = (/** @type {unknown} */ error) => {
        clearTimeout(timer);
        this.#calls.delete(call);
        if (error === undefined) {
          resolve();
        } else {
          reject(error);
        }
        this.dispatchEvent(new Event("settle"));
      };
      /** @type {Call} */
      const call = { number: ++this.count, stage: "unsent", settle };
      this.#calls.add(call);
      this.dispatchEvent(new Event("call"));
    });
  }

  /**
   * Assigns calls to the request that is about to be sent, and returns whether it needs a barrier for them.
   * @param {string | undefined} hub The hub that the request names. Any other one waits for a barrier anyway.
   * @param {boolean} mayWait
   * @param {number} calls The number of calls that its token serves.
   */
  send(hub, mayWait, calls) {
    const isSameHub = hub && hub === this.#hub;
    for (const call of this.#calls) {
      if (call.number > calls) {
        call.stage = "unsent";
      } else if (call.stage !== "confirmed" || !isSameHub) {
        call.stage = "sent";
      }
    }
    this.#asksForBarrier = mayWait && this.#callsIn("sent").length > 0 && this.#callsIn("confirmed").length === 0;
    return this.#asksForBarrier;
  }

  /** @param {{ synced?: boolean, cannot_sync?: string, hub?: string, revision?: string }} hello The first of a response. */
  greet({ synced, cannot_sync: reason, hub, revision = "0" }) {
    if (synced === true) {
      this.#move("sent", "confirmed");
    } else if (hub !== this.#hub) {
      this.#move("confirmed", "unsent");
    }
    this.#hub = hub;
    this.#target = BigInt(revision);
    if (this.#asksForBarrier) {
      this.#callsIn("sent").forEach(({ settle }) => settle(new Error(`cannot sync: ${reason}`)));
    }
  }

  /** @param {string} bookmark The map's position, once it has the state or the backlog of this connection. */
  reach(bookmark) {
    if (this.#target !== undefined && revisionOf(bookmark) >= this.#target) {
      this.#target = undefined;
      const confirmed = this.#callsIn("confirmed");
      if (confirmed.length > 0) {
        this.#beforeResolve();
        confirmed.forEach(({ settle }) => settle());
      }
    }
    if (!this.#hasCaughtUp) {
      this.#hasCaughtUp = true;
      this.dispatchEvent(new Event("settle"));
    }
  }

  /** Notes that a transaction arrives in parts. A new request would start it over. */
  awaitRest() {
    this.#hasCaughtUp = false;
  }

  disconnect() {
    this.#target = undefined;
    this.#hasCaughtUp = false;
  }

  /** @param {unknown} reason */
  close(reason) {
    this.#closeReason = reason;
    this.#calls.forEach(({ settle }) => settle(reason));
  }

  /** @param {Call["stage"]} stage */
  #callsIn(stage) {
    return [...this.#calls].filter((call) => call.stage === stage);
  }

  /** @type {(from: Call["stage"], to: Call["stage"]) => void} */
  #move(from, to) {
    for (const call of this.#callsIn(from)) {
      call.stage = to;
    }
  }
}

/**
 * A table at one moment. It never changes.
 * @template T
 * @typedef {object} TableSnapshot
 * @property {readonly T[]} rows
 * @property {Status | "closed"} status
 * @property {any} error
 */

/**
 * One table of a map. Its functions work without `this`.
 * @template T
 * @typedef {object} Table
 * @property {(...primaryKey: Row[string][]) => T | undefined} get Finds a current row by all columns of its primary key.
 * @property {readonly T[]} rows The current rows, unsorted. The array stays the same until one of them changes.
 * @property {(listener: () => void) => () => void} subscribe Calls the listener for each new snapshot: at most once
 *   per task, and once for all changes that the map has missed. Returns a function that ends the subscription.
 * @property {() => TableSnapshot<T>} getSnapshot The snapshots of all tables advance together, just before the listeners run.
 * @property {() => TableSnapshot<T>} getServerSnapshot An empty snapshot, for rendering on a server and for hydration.
 */

/** @type {TableSnapshot<never>} */
const EMPTY_TABLE = Object.freeze({ rows: Object.freeze([]), status: "connecting", error: undefined });

/** @param {Map<string, HeldRow>} rows */
const valuesOf = (rows) => Object.freeze([...rows.values()].map((row) => row.parsed));

/** The current rows of one table. */
class TableRows {
  /** @type {Map<string, HeldRow>} */
  #rows = new Map();
  /** @type {Map<number, Map<string, HeldRow>>} The rows by primary key. Only a lookup tells its number of columns. */
  #indexes = new Map();
  /** @type {readonly any[] | undefined} */
  #values;

  /**
   * @param {Content} content
   * @param {string} prefix
   */
  constructor(content, prefix) {
    content.rows.forEach((row, id) => {
      if (prefixOf(row.key) === prefix) {
        this.#rows.set(id, row);
      }
    });
  }

  /** @param {Replacement} replacement */
  apply({ key, id, before, after }) {
    setOrDelete(this.#rows, id, after);
    this.#values = undefined;
    for (const [count, index] of this.#indexes) {
      const primaryKey = primaryKeyOf(key, count);
      if (after || index.get(primaryKey) === before) {
        setOrDelete(index, primaryKey, after);
      }
    }
  }

  /** @param {Row[string][]} primaryKey */
  get(primaryKey) {
    const count = primaryKey.length;
    const index = this.#indexes.get(count) ?? new Map([...this.#rows.values()].map((row) => [primaryKeyOf(row.key, count), row]));
    this.#indexes.set(count, index);
    return index.get(normalize(primaryKey))?.parsed;
  }

  /** @param {Map<string, HeldRow | undefined>} [undo] Earlier rows to return instead of the current ones. */
  values(undo) {
    if (!undo) {
      return (this.#values ??= valuesOf(this.#rows));
    }
    const rows = new Map(this.#rows);
    undo.forEach((row, id) => setOrDelete(rows, id, row));
    return valuesOf(rows);
  }
}

/** The views of a map's tables. Every snapshot shows the map as of the last `publish`, whenever it is first read. */
class Tables {
  #content;
  #map;
  #published;
  /** @type {Map<string, { rows: TableRows, view: Table<any>, events: EventTarget, snapshot?: TableSnapshot<any> }>} By prefix. */
  #tables = new Map();
  /** @type {Map<string, Map<string, HeldRow | undefined>>} The published version of each changed row, by prefix. */
  #undo = new Map();
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  #timer;

  /**
   * @param {Content} content
   * @param {{ status: Status | "closed", error: unknown }} map
   */
  constructor(content, map) {
    this.#content = content;
    this.#map = map;
    this.#published = { status: map.status, error: map.error };
  }

  /** @param {string} name */
  view(name) {
    const prefix = tablePrefix(name);
    return (this.#tables.get(prefix) ?? this.#open(prefix)).view;
  }

  /** @param {string} prefix */
  #open(prefix) {
    const rows = new TableRows(this.#content, prefix);
    const events = new EventTarget();
    /** @type {Table<any>} */
    const view = {
      get: (...primaryKey) => rows.get(primaryKey),
      get rows() {
        return rows.values();
      },
      subscribe(listener) {
        const notify = () => listener();
        events.addEventListener("publish", notify);
        return () => events.removeEventListener("publish", notify);
      },
      getSnapshot: () => (table.snapshot ??= Object.freeze({ rows: rows.values(this.#undo.get(prefix)), ...this.#published })),
      getServerSnapshot: () => EMPTY_TABLE,
    };
    const table = { rows, view, events, snapshot: /** @type {TableSnapshot<any> | undefined} */ (undefined) };
    this.#tables.set(prefix, table);
    return table;
  }

  /** @param {Replacement[]} replacements */
  apply(replacements) {
    for (const replacement of replacements) {
      const prefix = prefixOf(replacement.key);
      let undo = this.#undo.get(prefix);
      if (!undo) {
        this.#undo.set(prefix, (undo = new Map()));
      }
      if (!undo.has(replacement.id)) {
        undo.set(replacement.id, replacement.before);
      }
      this.#tables.get(prefix)?.rows.apply(replacement);
    }
  }

  /** Publishes in a later task. */
  schedule() {
    this.#timer ??= setTimeout(() => this.publish());
  }

  /** Cancels `schedule`. */
  postpone() {
    clearTimeout(this.#timer);
    this.#timer = undefined;
  }

  publish() {
    this.postpone();
    const { status, error } = this.#map;
    const hasNewStatus = status !== this.#published.status || error !== this.#published.error;
    const changed = [...this.#tables].filter(([prefix]) => hasNewStatus || this.#undo.has(prefix));
    this.#published = { status, error };
    this.#undo.clear();
    changed.forEach(([, table]) => (table.snapshot = undefined));
    changed.forEach(([, table]) => table.events.dispatchEvent(new Event("publish")));
  }
}

/**
 * Parses server-sent events as the HTML standard defines them, except that only one message gets each id.
 * @param {() => Promise<ReadableStreamReadResult<Uint8Array>>} read
 * @returns {AsyncGenerator<Message, void, void>}
 */
async function* messages(read) {
  const split = lineSplitter();
  /** @type {{ name?: string, id?: string, data?: string }} */
  let event = {};
  for (let chunk = await read(); !chunk.done; chunk = await read()) {
    for (const line of split(chunk.value)) {
      const [start, field] = /^([^:]*):? ?/.exec(line) ?? [""];
      const value = line.slice(start.length);
      if (field === "event") {
        event.name = value;
      } else if (field === "id" && !value.includes("\0")) {
        event.id = value;
      } else if (field === "data") {
        event.data = event.data === undefined ? value : `${event.data}\n${value}`;
      } else if (line === "") {
        const { name = "", id, data } = event;
        event = data === undefined ? { id } : {};
        if (data !== undefined) {
          yield { name, id, data };
        }
      }
    }
  }
}

/** Returns a function that takes the next bytes, and returns the lines that they complete. It drops a leading BOM. */
function lineSplitter() {
  const decoder = new TextDecoder();
  let [rest, isAfterCr] = ["", false];
  return (/** @type {Uint8Array} */ bytes) => {
    const text = decoder.decode(bytes, { stream: true });
    const lines = text.slice(isAfterCr && text.startsWith("\n") ? 1 : 0).split(/\r\n?|\n/);
    isAfterCr = text ? text.endsWith("\r") : isAfterCr;
    lines[0] = rest + lines[0];
    rest = lines.pop() ?? "";
    return lines;
  };
}

/** The share by which the clocks of server and client may drift apart. */
const DRIFT = 1 / 5000;
const ROUND_TRIPS_PER_RENEWAL = 20;

/** Reports the status of a watch, and turns "live" into "stale" while its last proof has expired. */
class StatusReporter {
  #options;
  /** Whether the server says "live", and whether the caller was told otherwise. */
  #isLive = false;
  #isExpired = false;
  /** @type {Freshness | undefined} */
  #freshness;
  /** @type {{ freshness: Freshness, revision: bigint } | undefined} The proof of `hello`, until its revision arrives. */
  #awaited;
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  #timer;

  /** @param {Options} options */
  constructor(options) {
    this.#options = options;
  }

  /**
   * @param {Status} status
   * @param {unknown} [error]
   */
  report(status, error) {
    this.#isLive = status === "live";
    this.#schedule();
    this.#options.onStatus?.(this.#isExpired ? "stale" : status, error);
  }

  /**
   * Takes the proof of an event, if it has one.
   * @param {Message} message
   * @param {StreamClock} clock
   */
  read({ name, id, data }, clock) {
    if (name !== "hello" && name !== "status" && name !== "progress") {
      return;
    }
    const { fresh, revision, stale } = JSON.parse(data);
    if (fresh?.age === undefined) {
      clock.isBehind = Boolean(fresh);
      if (!fresh && (name === "hello" || (name === "status" ? !stale : id))) {
        this.#credit(undefined);
      }
    } else if (name === "hello") {
      if (!this.#options.state && !id && !this.#isLive) {
        this.#credit(undefined);
      }
      this.#awaited = { freshness: clock.freshness(fresh), revision: BigInt(revision) };
    } else {
      this.#credit(clock.freshness(fresh));
    }
  }

  /** @param {string} bookmark The position of the next update. */
  reach(bookmark) {
    if (this.#awaited && revisionOf(bookmark) >= this.#awaited.revision) {
      this.#credit(this.#awaited.freshness);
    }
  }

  get isExpired() {
    return this.#isExpired;
  }

  /** On a link with a long delay, a new request doubles the age for a moment. That must not end "live". */
  get canPause() {
    return this.#isExpired || !this.#freshness || this.#freshness.age < this.#freshness.staleAfter / 2;
  }

  stop() {
    this.#isLive = false;
    this.#schedule();
  }

  /** @param {Freshness | undefined} freshness */
  #credit(freshness) {
    this.#freshness = freshness;
    this.#awaited = undefined;
    this.#options.onFreshness?.(freshness);
    this.#check();
  }

  #check() {
    const wasExpired = this.#isExpired;
    this.#schedule();
    if (this.#isExpired !== wasExpired && !this.#options.signal?.aborted) {
      this.#options.onStatus?.(this.#isExpired ? "stale" : "live");
    }
  }

  /** Compares the age now, and again when it may have expired. */
  #schedule() {
    clearTimeout(this.#timer);
    const freshness = this.#freshness ?? this.#awaited?.freshness;
    const left = this.#isLive && freshness ? freshness.staleAfter - freshness.age : Infinity;
    this.#isExpired = left < 0;
    if (left >= 0 && left < Infinity && !this.#options.signal?.aborted) {
      this.#timer = setTimeout(() => this.#check(), Math.min(left + 1, CLOCK_CHECK));
    }
  }
}

/** The server's times count from the arrival of the request. Counted from before it was sent, no proof looks too young. */
class StreamClock {
  #sent = performance.now();
  #sentWall = Date.now();
  #tolerance = Infinity;
  /** @type {number | undefined} */
  #roundTrip;
  #isRenewal;
  /** Whether the last proof is stale by any clock. A backlog may then follow, which the server might not send again. */
  isBehind = false;

  /** @param {boolean} [isRenewal] A link that is always slow must not cause one request after the other. */
  constructor(isRenewal) {
    this.#isRenewal = isRenewal;
  }

  /**
   * @param {{ time: number, age: number, stale_after: number }} proof
   * @returns {Freshness}
   */
  freshness({ time, age, stale_after: staleAfter }) {
    const elapsed = () => Math.max(performance.now() - this.#sent, Date.now() - this.#sentWall);
    const noted = Math.min(time * (1 - DRIFT), elapsed()) - age;
    this.#roundTrip ??= elapsed() - time;
    this.isBehind = performance.now() - this.#sent - time * (1 + DRIFT) - this.#roundTrip + age > staleAfter;
    this.#tolerance = Math.max(staleAfter / 10, CLOCK_CHECK);
    return {
      staleAfter,
      get age() {
        return elapsed() - noted;
      },
    };
  }

  /** Whether the error has grown so large that a new request should set the clock again. */
  get isImprecise() {
    const elapsed = performance.now() - this.#sent;
    const jump = Date.now() - this.#sentWall - elapsed;
    const roundTrip = this.#roundTrip ?? 0;
    const isTooSoon = this.#isRenewal && elapsed < roundTrip * ROUND_TRIPS_PER_RENEWAL;
    return Math.max(isTooSoon ? 0 : roundTrip, elapsed * DRIFT, jump) > this.#tolerance;
  }
}

class Connection {
  #closer = new AbortController();
  signal = this.#closer.signal;
  /** @type {State | undefined} Why the module itself has closed it. */
  interruption;
  /** @type {"ask" | "digests" | undefined} What the request says about the map's rows. */
  offer;
  /** @type {Credential | undefined} Set once the request is sent. */
  credential;
  /** @type {string | undefined} The starts of the windows in the request. */
  window;
  hasStream = false;
  clock = new StreamClock();
  /** @type {Promise<Message>} The first message, once the request is sent. */
  greeting = new Promise(() => {});
  #session;
  /** @type {ReturnType<typeof messages> | undefined} */
  #messages;
  /** @type {number | undefined} */
  #heartbeat;
  /** @type {Selector[]} The selectors whose tables `hello` must list. */
  #unchecked = [];

  /** @param {Session} session */
  constructor(session) {
    this.#session = session;
    this.selection = session.selections.wanted();
  }

  get isOpen() {
    return this.credential !== undefined;
  }

  /**
   * Sends the request. Failures reject `greeting`.
   * @param {Credential} credential
   */
  open(credential) {
    this.credential = credential;
    this.selection = this.#session.selections.wanted();
    this.greeting = this.#request(credential).then(() => this.next());
  }

  /** @param {Credential} credential */
  async #request({ token, calls }) {
    const session = this.#session;
    const { endpoint, options, resume, tokens } = session;
    const { keys, rows, after, window } = this.selection;
    const { parameters = [], offer } = resume?.begin(this === session.successor, session.mayWait, calls) ?? {};
    this.offer = offer;
    this.window = window;
    if (after && offer !== "digests" && !resume?.wantsState) {
      parameters.push(`after=${percentEncode(after)}`);
    }
    if (window) {
      parameters.push(`window=${percentEncode(window)}`);
    }
    this.#unchecked = session.selections.withNewTables(this.selection);
    if (this.#unchecked.length > 0) {
      parameters.push("_keys=true");
    }
    const encoded = {
      inUrl: !token && tokens.hasLoggedIn ? [...rows, "_visitor=false"] : rows,
      parameters: [...keys, `state=${options.state === true}`, `prev=${options.prev === true}`, ...parameters].join("&"),
      isSecret: offer === "digests",
    };
    this.clock = new StreamClock(session.state === "clock");
    const sent = performance.now();
    const reader = await this.#inTime(request(endpoint, { ...options, token, signal: this.signal }, encoded));
    session.timing.noteResponse(performance.now() - sent);
    this.hasStream = true;
    resume?.accept(this);
    this.#messages = messages(() => this.#inTime(reader.read()));
  }

  async next() {
    const message = (await this.#messages?.next())?.value;
    if (!message) {
      throw new Error("the connection was closed");
    }
    if (message.name === "hello") {
      const { heartbeat, visitor, keys } = JSON.parse(message.data);
      if (visitor && this.credential?.token) {
        throw new Error("the token has not reached the server: does a proxy or a redirect drop the header Authorization?");
      }
      if (!visitor) {
        checkTables(this.#unchecked, keys);
        this.#session.selections.noteTables(this.selection);
      }
      this.#heartbeat = heartbeat;
    }
    return message;
  }

  /** @param {State} [interruption] */
  close(interruption) {
    if (!this.signal.aborted) {
      this.interruption = interruption;
      this.#closer.abort();
    }
  }

  /**
   * @template T
   * @param {Promise<T>} promise
   */
  #inTime(promise) {
    const timeout = this.#heartbeat ? 2 * this.#heartbeat : this.#session.timing.helloTimeout;
    const cancel = startTimer(timeout, (hasWoken) => this.#expire(hasWoken));
    return unlessAborted(promise, this.signal).finally(cancel);
  }

  /** @param {boolean} hasWoken */
  #expire(hasWoken) {
    if (hasWoken) {
      this.close("wake");
    } else if (this.#heartbeat) {
      this.#closer.abort(new Error("the server has missed two heartbeats"));
    } else {
      this.#session.timing.noteTimeout();
      this.#closer.abort(new Error("the server sends nothing: does a proxy buffer the response?"));
    }
  }
}

/**
 * Yields the updates of an open connection, and throws when it fails.
 * @param {Connection} connection
 * @param {Session} session
 * @param {string} [overlap] For a successor, the position up to which it repeats the last connection.
 * @returns {AsyncGenerator<Update, State, void>}
 */
async function* follow(connection, session, overlap) {
  if (session.isProbing) {
    await connection.greeting;
    return "refresh";
  }
  const { options, resume, selections, status } = session;
  const { selection } = connection;
  const assemble = assembler(selection, resume, options.state === true);
  /** @type {bigint | undefined} The revision that a resumed watch needs before it is live. */
  let needed;
  /** @type {Promise<void> | undefined} */
  let tokenCheck;
  for (let message = await connection.greeting; ; message = await connection.next()) {
    connection.signal.throwIfAborted();
    if (overlap && (message.name === "lagged" || message.name === "reset")) {
      return "sync";
    }
    if (resume && (resume.wantsState || !selection.after) && isOlder(message, selections.bookmark)) {
      throw new Error("the server is behind the map");
    }
    const wasExpired = status.isExpired;
    status.read(message, connection.clock);
    resume?.read(message);
    if (message.name === "hello") {
      const { stale, revision = 0, keys, visitor } = JSON.parse(message.data);
      session.noteHello(connection);
      if (!selection.accept(keys) && (!resume || message.id)) {
        return "permission";
      }
      if (visitor && session.tokens.canChange) {
        awaitLogin(connection, session);
      }
      needed = stale ? undefined : selection.after && message.id ? BigInt(revision) : needed;
      if (needed === undefined) {
        status.report(stale ? "stale" : "live");
      }
    } else if (message.name === "status") {
      status.report(JSON.parse(message.data).stale ? "stale" : "live");
      if (needed !== undefined && selection.after) {
        needed = undefined;
        yield { type: "progress", bookmark: selection.after };
        resume?.syncs.reach(selection.after);
      }
    } else if (message.name === "end") {
      return plannedEnd(message, connection, session);
    }
    let update = assemble(message);
    if (!update) {
      continue;
    }
    if (overlap) {
      const lead = revisionOf(update.bookmark) - revisionOf(overlap);
      update = lead > 0 ? update : { type: "progress", bookmark: overlap };
      overlap = lead < 0 ? overlap : undefined;
    }
    if (!overlap) {
      resume?.reach();
    }
    session.noteProgress(message.name === "hello");
    selection.advance(update.bookmark, message.name === "ready" ? JSON.parse(message.data).window : undefined);
    status.reach(update.bookmark);
    if (needed !== undefined && revisionOf(update.bookmark) >= needed) {
      needed = undefined;
      yield* finishBacklog(update, options, status, connection.signal);
    } else {
      yield update;
    }
    selections.fallback.noteRows(connection.credential);
    selections.reach(selection);
    tokenCheck ??= checkToken(connection, session).catch(() => {});
    if (needed === undefined) {
      resume?.syncs.reach(update.bookmark);
    }
    const isHarmless = message.name === "progress" && !connection.clock.isBehind && (wasExpired || status.canPause);
    if (isHarmless && !session.successor && connection.clock.isImprecise) {
      return "clock";
    }
  }
}

/** @type {(message: Message, bookmark: string | undefined) => boolean} */
function isOlder({ name, data }, bookmark = "") {
  const { epoch, revision } = name === "hello" ? JSON.parse(data) : {};
  return epoch === epochOf(bookmark) && BigInt(revision) < revisionOf(bookmark);
}

/**
 * Yields the update that makes a resumed watch current, and reports "live". A copy of the state needs the status first,
 * to apply both at once.
 * @param {Update} update
 * @param {Options} options
 * @param {StatusReporter} status
 * @param {AbortSignal} signal
 */
function* finishBacklog(update, { state }, status, signal) {
  if (state || update.type === "progress") {
    status.report("live");
    yield update;
  } else {
    yield update;
    signal.throwIfAborted();
    status.report("live");
  }
}

/**
 * Serves the calls of `select` that are newer than the connection's token. Waiting for each would starve a map that scrolls.
 * If the token function has failed for a call, it then asks the function again until the map has the rows of a new token.
 * @param {Connection} connection
 * @param {Session} session
 */
async function checkToken({ signal, credential, selection }, session) {
  const { selections, tokens } = session;
  const { fallback } = selections;
  while (selections.needsToken && !signal.aborted) {
    const { count } = selections;
    const latest = await session.token("optional", signal);
    selections.served = count;
    if (latest.token === credential?.token) {
      fallback.noteRows(latest);
      selections.reach(selection);
    } else {
      selections.reload();
    }
  }
  while (fallback.isActive && !signal.aborted) {
    await waitForLogin(fallback.retries++, 0, signal);
    if (fallback.isActive && !signal.aborted) {
      tokens.retryForSelect();
    }
  }
}

/**
 * Replaces a visitor's connection once the token function has a token. A login may still have been loading.
 * @param {Connection} connection
 * @param {Session} session
 */
async function awaitLogin(connection, session) {
  const { tokens, resume, selections } = session;
  const { signal } = connection;
  async function ask() {
    await tokens.prefetch();
    const isFallingBack = connection.credential?.isLastTry && selections.canRevert;
    if (tokens.last.token && !resume?.syncs.isPending && !isFallingBack) {
      connection.close("login");
    }
  }
  let waited = performance.now() - tokens.calledAt;
  for (; ; session.loginChecks++) {
    await waitForLogin(session.loginChecks, waited, signal);
    waited = 0;
    if (signal.aborted) {
      return;
    }
    ask();
  }
}

/**
 * Returns why the server has ended the stream, or throws if that is a failure.
 * @param {Message} end
 * @param {Connection} connection
 * @param {Session} session
 * @returns {State}
 */
function plannedEnd(end, connection, session) {
  const reason = endReason(end);
  if (reason === "expired") {
    session.noteProgress();
    return "permission";
  }
  if (reason === "digests" && connection.offer) {
    return "digests";
  }
  throw new Error(`the server has ended the stream: ${reason}`);
}

/** A server may still count a closed stream for this many milliseconds. */
const GRACE = 5000;

class Room {
  /** The successors in a row that found no spare connection or stream. */
  #misses = 0;
  #graceEnd = 0;

  /** Whether a successor should try beside the running connection. After misses, only the second, fourth and so on do. */
  get isWorthTrying() {
    return Number.isInteger(Math.log2(this.#misses + 1));
  }

  noteMiss() {
    this.#misses++;
  }

  forgetMisses() {
    this.#misses = 0;
  }

  /** Whether the server may still count the stream that the map has closed. */
  get hasGrace() {
    return performance.now() < this.#graceEnd;
  }

  startGrace() {
    this.#graceEnd = performance.now() + GRACE;
  }

  endGrace() {
    this.#graceEnd = 0;
  }
}

/**
 * Whether a request may have met a limit on streams. A proxy enforces one with status 503, or by dropping connections.
 * @type {(error: unknown, connection: Connection) => boolean}
 */
function findsNoRoom(error, { hasStream, signal }) {
  if (error instanceof RefusedError) {
    return error.status === 429 || error.code === "busy" || (error.status === 503 && !error.code);
  }
  return !hasStream && !signal.aborted;
}

/**
 * A request has the first task that applies:
 * - "select": the page has called `select`, and the map has not asked for a token since.
 * - "load": the map has the token for the new selection, but still shows the old rows.
 * - "revert": the server has refused the new selection, and the map returns to the old one.
 * - "handover": `sync` waits, and the request is a successor, or replaces a successor that could not take over.
 * - "sync": `sync` waits, and the request has no successor to replace.
 * - "watch": no call waits, and the map only needs a stream.
 * @typedef {"watch" | "sync" | "handover" | "select" | "load" | "revert"} Task
 */

/**
 * Five kinds reuse a token, so that a call of `sync` or `select` waits for the token function only once:
 * - "last" is the function's latest result, or the fallback that has replaced it. A handover needs this token: an earlier one would
 *   not serve `sync`, and the handover would start over at once.
 * - "usable" is the "last" token. If that token is refused or missing, it is the latest token that the server has accepted.
 * - "selected" is the "usable" token, after a call of `select` has asked for it. Unlike "usable", it is in `MAY_BE_OUTDATED`.
 * - "stream" is the token of the last request that got a stream. It becomes the "last" token again.
 * - "probe" is the "stream" token, in a request that only tests it. The "last" token stays as it is.
 *
 * Five kinds call the function. They differ in what the request does if the call throws, or is overdue after 5 seconds:
 * - "new" fails if the call throws. It reports an overdue call, and keeps waiting.
 * - "renewed" takes the "usable" token if the call throws. It reports an overdue call, and keeps waiting.
 * - "quick" takes the "usable" token in both cases.
 * - "optional" takes the "stream" token if the call throws or returns nothing, and the "usable" token if it is overdue.
 * - "refreshed" passes `refused`. In both cases it takes the refused token again, or no token for a visitor.
 * @typedef {"new" | "renewed" | "quick" | "optional" | "refreshed" | "last" | "usable" | "selected" | "stream" | "probe"} TokenKind
 */


/** @type {Record<State, Record<Task, TokenKind>>} */
const TOKENS = {
  pause:      { select: "new",       load: "new",       revert: "new"/*1*/,       handover: "last"/*2*/, sync: "new",            watch: "new" },
  failed:     { select: "new",       load: "new",       revert: "new"/*1*/,       handover: "last",      sync: "new",            watch: "new" },
  crowded:    { select: "optional",  load: "selected",  revert: "stream",         handover: "last",      sync: "new",            watch: "new" },
  permission: { select: "renewed",   load: "renewed",   revert: "renewed"/*1*/,   handover: "last",      sync: "renewed",        watch: "renewed" },
  outdated:   { select: "renewed",   load: "renewed",   revert: "renewed"/*1*/,   handover: "last"/*2*/, sync: "renewed",        watch: "renewed" },
  unproven:   { select: "probe",     load: "probe",     revert: "probe"/*1*/,     handover: "last"/*2*/, sync: "probe"/*3*/,     watch: "probe"/*3*/ },
  refresh:    { select: "refreshed", load: "refreshed", revert: "refreshed"/*1*/, handover: "last"/*2*/, sync: "refreshed"/*3*/, watch: "refreshed"/*3*/ },
  wake:       { select: "optional",  load: "quick",     revert: "quick"/*1*/,     handover: "last",      sync: "quick",          watch: "quick" },
  clock:      { select: "optional",  load: "quick",     revert: "quick"/*1*/,     handover: "last",      sync: "quick",          watch: "quick" },
  digests:    { select: "optional",  load: "selected",  revert: "stream",         handover: "last",      sync: "usable",         watch: "quick" },
  sync:       { select: "optional",  load: "quick",     revert: "quick"/*1*/,     handover: "last",      sync: "quick",          watch: "quick" },
  select:     { select: "optional",  load: "selected",  revert: "selected"/*1*/,  handover: "last"/*2*/, sync: "selected",       watch: "selected" },
  revert:     { select: "optional",  load: "stream",    revert: "stream",         handover: "last"/*2*/, sync: "stream"/*4*/,    watch: "stream"/*4*/ },
  login:      { select: "optional",  load: "usable",    revert: "usable"/*1*/,    handover: "last",      sync: "usable",         watch: "usable" },
};

/** @type {TokenKind[]} A token of these kinds may have expired unnoticed, so status 401 is no failure yet. */
const MAY_BE_OUTDATED = ["optional", "refreshed", "last", "selected", "stream", "probe"];

/**
 * The rest of each state's effect on the next request:
 * - `backoff`: whether the request waits first. "idle" waits unless `sync` has a new call. "repeated" waits only if the last request
 *   had digests already.
 * - `barrier`: whether the request may ask for the barrier of `sync`. Otherwise the map gets its stream first, and a successor asks.
 * - `task`: the task that the state starts. "unchanged" continues a handover or a revert whose request has only failed to load the rows.
 * - `grace`: the tasks for which the map has just closed a stream. The server may still count it, so a limit is no failure at first.
 * - `room`: whether the map "remembers" that its successors have found no spare stream.
 */
const STATES = /** @type {const} */ ({
  /** There was no connection yet, or the page was hidden. */
  pause:      { backoff: "never",    barrier: "yes",       task: "watch",     grace: "handover", room: "forgets" },
  /** A stream has broken or timed out, or the server has sent an error that a retry may fix. */
  failed:     { backoff: "always",   barrier: "no",        task: "watch",     grace: "none",     room: "forgets" },
  /** The request may have met a limit on streams. `findsNoRoom` also counts an unreachable server, and a token function that throws. */
  crowded:    { backoff: "always",   barrier: "unchanged", task: "unchanged", grace: "none",     room: "remembers" },
  /** The token has expired, or the grant has changed. */
  permission: { backoff: "idle",     barrier: "no",        task: "watch",     grace: "handover", room: "forgets" },
  /** The token of a handover or of `select` has expired, and no other one may work. */
  outdated:   { backoff: "idle",     barrier: "unchanged", task: "watch",     grace: "handover", room: "remembers" },
  /** A new token of `select` has got status 401. This request only tests the old token: if that has expired too, no revert can work. */
  unproven:   { backoff: "never",    barrier: "no",        task: "watch",     grace: "all",      room: "remembers" },
  /** The old token has not expired, or the stream was a visitor's. The new token gets one refresh. */
  refresh:    { backoff: "never",    barrier: "no",        task: "watch",     grace: "all",      room: "forgets" },
  /** The connection has stayed silent after a suspend. */
  wake:       { backoff: "never",    barrier: "no",        task: "watch",     grace: "handover", room: "forgets" },
  /** The clock of the proofs must be set again. */
  clock:      { backoff: "idle",     barrier: "no",        task: "watch",     grace: "handover", room: "forgets" },
  /** The server asks for the digests of the rows, or has refused them. */
  digests:    { backoff: "repeated", barrier: "unchanged", task: "unchanged", grace: "handover", room: "remembers" },
  /** A successor needs the place of the connection. */
  sync:       { backoff: "never",    barrier: "yes",       task: "watch",     grace: "handover", room: "remembers" },
  /** The page has called `select`, or its token has come late. */
  select:     { backoff: "never",    barrier: "no",        task: "watch",     grace: "all",      room: "forgets" },
  /** The server has refused the new selectors, or their token. */
  revert:     { backoff: "never",    barrier: "no",        task: "revert",    grace: "all",      room: "forgets" },
  /** A visitor has got a token. */
  login:      { backoff: "never",    barrier: "no",        task: "watch",     grace: "all",      room: "forgets" },
});

/** @typedef {keyof typeof STATES} State */

/** The longest silence before `hello`. It grows slowly, because dead sockets are commoner than slow links. */
const HELLO_TIMEOUT = { first: 10_000, step: 2000, last: 30_000 };
/** A new connection takes a round trip each for TCP, TLS, a preflight and the request. */
const ROUND_TRIPS = 4;
const RESPONSE_MARGIN = 250;

class Timing {
  /** The requests in a row that got no `hello` in time. */
  #timeouts = 0;
  #shortestRoundTrip = Infinity;

  get helloTimeout() {
    return Math.min(HELLO_TIMEOUT.first + this.#timeouts * HELLO_TIMEOUT.step, HELLO_TIMEOUT.last);
  }

  /** The time within which a request gets its response, unless the browser holds it back. */
  get responseTime() {
    return ROUND_TRIPS * this.#shortestRoundTrip + RESPONSE_MARGIN;
  }

  /** @param {number} roundTrip */
  noteResponse(roundTrip) {
    this.#shortestRoundTrip = Math.min(this.#shortestRoundTrip, roundTrip);
    this.#timeouts = roundTrip > HELLO_TIMEOUT.first ? this.#timeouts : 0;
  }

  noteTimeout() {
    this.#timeouts++;
  }
}

/** Providers limit refreshes. After this many in vain, there is only one per pause. */
const PROMPT_REFRESHES = 3;
const REFRESH_PAUSE = 60_000;

class RefreshLimit {
  #count = 0;
  #startedAt = 0;

  /** Returns whether a refresh may start, and counts it. */
  take() {
    if (this.#count >= PROMPT_REFRESHES && performance.now() - this.#startedAt < REFRESH_PAUSE) {
      return false;
    }
    this.#count++;
    this.#startedAt = performance.now();
    return true;
  }

  /** Lets the next refresh wait for the pause. */
  exhaust() {
    this.#count = PROMPT_REFRESHES;
  }
}

/**
 * @typedef {object} Credential
 * @property {Token} token
 * @property {number} calls How many calls of `sync` came before the token was asked for. A later one may need newer claims.
 * @property {number} selects The same for `select`.
 * @property {boolean} [isLastTry] Whether `select` has tried a refresh, so that status 401 rejects it.
 */

/**
 * @typedef {object} TokenCall
 * @property {Promise<void>} end Rejects if the token function throws.
 * @property {number} calls As in its credential.
 */

/** A call that takes longer is reported, in milliseconds. It may take as long as a user's login, so it never expires. */
const TOKEN_OVERDUE = 5000;

const noTokenError = () => new Error("the token function has returned no token: the rows are those of the previous token");

class Tokens {
  /** The start of the latest call. */
  calledAt = 0;
  #isRefused = false;
  #options;
  #syncs;
  #selections;
  /** @type {Credential} */
  #last = { token: undefined, calls: 0, selects: 0 };
  /** @type {Credential | undefined} The latest credential that had a token and has opened a stream. */
  #accepted;
  /** @type {Credential | undefined} The credential of the last stream. A visitor's has no token. */
  #streamed;
  #isStreamedRefused = false;
  /** Whether `select` has waited in vain, and no call has been in time since. */
  #isSlow = false;
  /** Limits the refreshes of ordinary requests. Each `hello` resets it. */
  #refreshLimit = new RefreshLimit();
  /** Limits the refreshes of `select`. Only a stream with a new token resets it, because each revert gets a `hello` for the old token. */
  #selectRefreshLimit = new RefreshLimit();
  #startedCalls = 0;
  /** The number of the latest call that has returned. */
  #returnedCall = 0;
  /** @type {TokenCall | undefined} The latest call, until it settles. */
  #running;
  /** The time from which that call is overdue. Each earlier call that settles postpones it. */
  #due = 0;
  /** @type {((credential: Credential) => void) | undefined} */
  #onToken;

  /**
   * @param {Options} options
   * @param {Syncs} [syncs] Its event `call` repeats a call that is overdue.
   * @param {Selections} [selections]
   */
  constructor(options, syncs, selections) {
    this.#selections = selections;
    this.#options = options;
    this.#syncs = syncs;
  }

  get last() {
    return this.#last;
  }

  /** The last token or, if it is refused or missing, the latest accepted token. That older token serves no later call of `sync`. */
  get usable() {
    return ((this.#isRefused || !this.#last.token) && this.#accepted) || this.#last;
  }

  /** The token of the last stream. */
  get streamed() {
    return this.#streamed ?? this.#last;
  }

  get canChange() {
    return typeof this.#options.token === "function";
  }

  get hasLoggedIn() {
    return this.#accepted !== undefined;
  }

  /** Whether the server has refused the last token. */
  get isRefused() {
    return this.#isRefused;
  }

  /** @param {Token} [token] The token that has got status 401, by default the last token. */
  refuse(token = this.#last.token) {
    this.#isRefused = true;
    this.#isStreamedRefused ||= token === this.#streamed?.token;
  }

  /** @param {Credential | undefined} credential The server has accepted it. */
  accept(credential) {
    this.#accepted = credential?.token ? credential : this.#accepted;
    if (this.isUntried(credential?.token)) {
      this.#selectRefreshLimit = new RefreshLimit();
    }
    this.#refreshLimit = new RefreshLimit();
    this.#streamed = credential;
    this.#isStreamedRefused = false;
  }

  /** @param {Token} token */
  isUntried(token) {
    return Boolean(token) && token !== this.#streamed?.token;
  }

  /**
   * Whether the last stream has had another token, which may still work.
   * @param {Token} token
   */
  hasFallbackFor(token) {
    return this.isUntried(token) && !this.#isStreamedRefused;
  }

  /** Returns to the token of the last stream. */
  revert() {
    this.#last = this.streamed;
    return this.#last;
  }

  /** Asks for a token that nobody waits for yet. It becomes the last one, and a failure changes nothing. */
  async prefetch() {
    await (this.#timelyCall() ?? this.#call()).end.catch(() => {});
  }

  /**
   * Waits for a token for the calls of `sync`. Connections may end faster than tokens arrive, so they share a running call.
   * @param {AbortSignal} signal
   */
  forSync(signal) {
    const running = this.#timelyCall();
    const isUseful = running && this.#syncs?.hasCallUpTo(running.calls);
    return this.next(signal, () => {}, isUseful ? running : undefined);
  }

  /**
   * Asks for a token for `select`, which goes on without it if the function fails.
   * @param {AbortSignal} signal
   */
  async forSelect(signal) {
    const selects = this.#selections?.count ?? 0;
    const call = this.#call(false);
    const outcome = await this.#waitFor(call, this.#isSlow ? 0 : TOKEN_OVERDUE, signal);
    if (outcome === "overdue") {
      this.#isSlow = true;
      this.#fallBack(selects, new Error("the token function is slow: the rows are those of the previous token"));
      this.#takeLateToken(call);
      return this.usable;
    }
    if (outcome === "token") {
      return this.#last;
    }
    this.#fallBack(selects, await call.end.then(noTokenError, (error) => error ?? noTokenError()));
    return this.revert();
  }

  /**
   * @param {number} selects
   * @param {unknown} error
   */
  #fallBack(selects, error) {
    if (this.streamed.token) {
      this.#selections?.fallback.begin(selects, error);
    }
  }

  /** Asks again for the token that `select` has missed. A running call may be a login dialog, which must not open twice. */
  retryForSelect() {
    if (!this.#running) {
      this.#takeLateToken(this.#call());
    }
  }

  /**
   * Refreshes the token of `select`. If that fails, the refused token is sent again, so that the server's response decides.
   * @param {AbortSignal} signal
   */
  async refreshForSelect(signal) {
    const fallback = this.streamed.token ? this.#last : this.streamed;
    const outcome = this.#selectRefreshLimit.take() ? await this.#waitFor(this.#call(true), TOKEN_OVERDUE, signal) : "none";
    if (outcome === "overdue") {
      this.#selectRefreshLimit.exhaust();
    }
    this.#last = { ...(outcome === "token" ? this.#last : fallback), isLastTry: true };
    return this.#last;
  }

  /**
   * @param {TokenCall} call
   * @param {number} timeout
   * @param {AbortSignal} signal
   */
  async #waitFor(call, timeout, signal) {
    let timer;
    /** @type {Promise<"token" | "none" | "overdue">} */
    const result = new Promise((resolve) => {
      timer = setTimeout(() => resolve("overdue"), timeout);
      call.end.then(() => resolve(this.#last.token ? "token" : "none"), () => resolve("none"));
    });
    try {
      return await unlessAborted(result, signal);
    } finally {
      clearTimeout(timer);
    }
  }

  /**
   * Waits for a token, and throws if the function does.
   * @param {AbortSignal} signal
   * @param {(error: Error) => void} [onOverdue] Without it, the wait ends with that error.
   * @param {TokenCall} [shared] Takes the place of the first call, until it is overdue.
   */
  async next(signal, onOverdue, shared) {
    /** @type {(() => void)[]} */
    const repeats = [];
    const cancelRepeats = () => repeats.splice(0).forEach((cancel) => cancel());
    let overdue;
    /** @type {Promise<Credential>} */
    const result = new Promise((resolve, reject) => {
      this.#onToken = resolve;
      const follow = (/** @type {TokenCall} */ call) => {
        cancelRepeats();
        call.end.catch(reject);
        const left = this.#due - performance.now();
        const repeat = () => follow(this.#call());
        repeats.push(startTimer(call === shared ? left : Infinity, repeat), startTimer(Infinity, repeat, { call: this.#syncs }, left));
      };
      const report = () => (onOverdue ?? reject)(new Error("the token function has not returned for 5 seconds: does it wait for a login?"));
      overdue = setTimeout(report, TOKEN_OVERDUE);
      follow(shared ?? this.#call());
    });
    try {
      return await unlessAborted(result, signal);
    } finally {
      clearTimeout(overdue);
      cancelRepeats();
    }
  }

  /**
   * Like `next`, for a request that replaces a working connection. If the function fails, an earlier token keeps the map live.
   * @param {AbortSignal} signal
   * @param {(error: Error) => void} [onOverdue]
   */
  async renew(signal, onOverdue) {
    try {
      return await this.next(signal, onOverdue);
    } catch {
      signal.throwIfAborted();
      this.#last = this.usable;
      return this.#last;
    }
  }

  /** @param {TokenCall} call Its token loads the rows again, unless the stream has the same token. */
  async #takeLateToken(call) {
    try {
      await call.end;
    } catch (error) {
      this.#selections?.fallback.noteFailure(error ?? noTokenError());
      return;
    }
    if (this.isUntried(this.usable.token)) {
      this.#selections?.reload();
    } else if (!this.#selections?.canRevert) {
      this.#selections?.fallback.noteRows(this.usable);
    }
  }

  #timelyCall() {
    return performance.now() < this.#due ? this.#running : undefined;
  }

  /** Returns whether the next call may be a refresh, and counts it. */
  #takeRefresh() {
    return Boolean(this.#isRefused && this.#last.token) && this.#refreshLimit.take();
  }

  #call(refused = this.#takeRefresh()) {
    const options = this.#options;
    const number = ++this.#startedCalls;
    const calls = this.#syncs?.count ?? 0;
    const selects = this.#selections?.count ?? 0;
    const wasRefused = this.#isRefused;
    this.calledAt = performance.now();
    const due = this.calledAt + TOKEN_OVERDUE;
    let hasSettled = false;
    const call = async () => {
      try {
        const token = await (typeof options.token === "function" ? options.token({ refused }) : options.token);
        if (number > this.#returnedCall) {
          this.#returnedCall = number;
          this.#isRefused &&= !wasRefused && token === this.#last.token;
          this.#last = { token, calls, selects };
          this.#onToken?.(this.#last);
        }
      } finally {
        hasSettled = true;
        this.#isSlow &&= performance.now() >= due;
        this.#due = performance.now() + TOKEN_OVERDUE;
        if (number === this.#startedCalls) {
          this.#running = undefined;
        }
      }
    };
    this.#due = due;
    const started = { end: call(), calls };
    this.#running = hasSettled ? undefined : started;
    return started;
  }
}

class Session {
  timing = new Timing();
  room = new Room();
  /** How often a visitor has checked for a login, on all connections. */
  loginChecks = 0;
  /** @type {State} */
  #state = "pause";
  /** @type {Task} */
  #task = "watch";
  #mayWait = true;
  #failures = 0;
  #hasWorked = false;
  /** The number of calls of `sync` before the current attempt. */
  #earlierCalls = 0;
  /** @type {Connection | undefined} */
  #successor;

  /**
   * @param {string | URL} url
   * @param {Options} options
   * @param {Resume} [resume] Only a map has it.
   */
  constructor(url, options, resume) {
    this.endpoint = endpointOf(url);
    checkOptions(options, WATCH_OPTIONS, url);
    this.options = options;
    this.resume = resume;
    this.selections = resume?.selections ?? new Selections(options);
    this.selections.wanted();
    this.status = new StatusReporter(options);
    this.tokens = new Tokens(options, resume?.syncs, this.selections);
  }

  get state() {
    return this.#state;
  }

  /** Whether the next request may wait for the barrier of `sync`. */
  get mayWait() {
    return this.#mayWait;
  }

  /** The request of `sync` that waits beside the running connection. */
  get successor() {
    return this.#successor;
  }

  /** @param {Connection} successor */
  addSuccessor(successor) {
    this.#successor = successor;
  }

  dropSuccessor() {
    this.#successor?.close();
    this.#successor = undefined;
  }

  pause() {
    this.#state = "pause";
    this.#task = "watch";
  }

  /** Starts an attempt, and returns the successor if there is one. */
  begin() {
    const successor = this.#successor;
    this.#successor = undefined;
    this.#task = successor ? "handover" : this.#nextTask();
    this.#earlierCalls = this.resume?.syncs.count ?? 0;
    const { grace } = STATES[this.#state];
    if (grace === "all" || grace === this.#task) {
      this.room.startGrace();
    }
    return successor;
  }

  /** @returns {Task} */
  #nextTask() {
    if (this.selections.needsToken) {
      return "select";
    }
    if (this.selections.canRevert) {
      return "load";
    }
    if (this.#task === "revert") {
      return "revert";
    }
    if (!this.resume?.syncs.isPending) {
      return "watch";
    }
    return this.#task === "handover" ? "handover" : "sync";
  }

  get #tokenKind() {
    return TOKENS[this.#state][this.#task];
  }

  /** Whether the request only tests its token, and ends at any response. */
  get isProbing() {
    return this.#tokenKind === "probe";
  }

  /**
   * Sends a request with the token that the table chooses.
   * @param {Connection} connection
   */
  async open(connection) {
    const { count, needsToken } = this.selections;
    if (needsToken || this.#task !== "handover") {
      this.#task = this.#nextTask();
    }
    const token = this.token(this.#tokenKind, connection.signal);
    const credential = token instanceof Promise ? await token : token;
    this.selections.served = Math.max(this.#tokenKind === "optional" ? count : this.selections.served, credential.selects);
    connection.open(credential);
  }

  /**
   * @param {TokenKind} kind
   * @param {AbortSignal} signal
   * @returns {Credential | Promise<Credential>}
   */
  token(kind, signal) {
    const report = (/** @type {Error} */ error) => this.status.report("connecting", error);
    switch (kind) {
      case "new":
        return this.tokens.next(signal, report);
      case "renewed":
        return this.tokens.renew(signal, report);
      case "quick":
        return this.tokens.renew(signal);
      case "optional":
        return this.tokens.forSelect(signal);
      case "refreshed":
        return this.tokens.refreshForSelect(signal);
      case "last":
        return this.tokens.last;
      case "usable":
      case "selected":
        return this.tokens.usable;
      case "stream":
        return this.tokens.revert();
      case "probe":
        return this.tokens.streamed;
    }
  }

  /** @param {Connection} connection The connection that has got its `hello`. */
  noteHello({ credential }) {
    this.#hasWorked = true;
    this.room.endGrace();
    this.tokens.accept(credential);
  }

  /** @param {boolean} [isHello] A server that fails after each hello must not be hammered. */
  noteProgress(isHello) {
    this.#failures = isHello ? Math.min(this.#failures, 2) : 0;
  }

  /** Returns the number of backoffs since the last progress. */
  countBackoff() {
    return this.#failures++;
  }

  /**
   * Enters the state that follows a connection. Returns whether the next one must wait for the backoff.
   * @param {State} state
   * @param {Connection} connection
   */
  enter(state, connection) {
    const { backoff, barrier, task, room } = STATES[state];
    this.#state = state;
    if (task !== "unchanged") {
      this.#task = task;
    }
    if (barrier !== "unchanged") {
      this.#mayWait = barrier === "yes";
    }
    if (room === "forgets") {
      this.room.forgetMisses();
    }
    if (state === "wake") {
      this.#failures = 0;
    }
    if (TOKENS[state].watch === "renewed") {
      this.status.report("connecting");
    }
    const syncs = this.resume?.syncs;
    const hasNewCall = syncs?.hasUnsent && syncs.count > this.#earlierCalls;
    const backsOff = { never: false, always: true, idle: !hasNewCall, repeated: connection.offer === "digests" };
    return backsOff[backoff] && !this.#successor;
  }

  /**
   * Returns the state after a failure, and reports the error unless it is expected. Throws it if a retry cannot help.
   * @param {unknown} error
   * @param {Connection} connection
   * @returns {State}
   */
  recover(error, connection) {
    const isUnauthorized = error instanceof RefusedError && error.status === 401;
    const isBadRefresh = isUnauthorized && connection.credential?.isLastTry && this.#hasFallback(connection);
    if (isUnauthorized && !isBadRefresh && MAY_BE_OUTDATED.includes(this.#tokenKind) && this.tokens.canChange) {
      if (this.#hasFallback(connection)) {
        return this.tokens.streamed.token ? "unproven" : "refresh";
      }
      this.tokens.refuse(connection.credential?.token);
      return "outdated";
    }
    if (this.isProbing && error instanceof RefusedError) {
      return "refresh";
    }
    const isCrowded = findsNoRoom(error, connection);
    const isReleasing = isCrowded && this.room.hasGrace;
    if (isReleasing) {
      this.#failures = Math.min(this.#failures, 1);
    }
    if (isCrowded && this.#task === "handover" && this.resume?.syncs.hasUnsent) {
      this.tokens.prefetch();
    }
    if (!(isReleasing && this.#state === "select") && this.resume?.fallBack(error, connection)) {
      return "digests";
    }
    if (error instanceof RefusedError && !isReleasing && (isBadRefresh || this.#refusesSelect(error, connection))) {
      this.resume?.forgetFailures();
      this.tokens.revert();
      if ((isBadRefresh || error.status === 403) && this.selections.needsToken) {
        this.selections.retry(error);
        return "select";
      }
      this.selections.revert(error);
      this.selections.fallback.noteFailure(error);
      return "revert";
    }
    if (error instanceof RefusedError && !this.#canRetry(error)) {
      throw error;
    }
    if (isUnauthorized) {
      this.tokens.refuse(connection.credential?.token);
    }
    const isRenewing = TOKENS[this.#state].watch === "renewed" && this.tokens.isRefused;
    this.status.report("connecting", isReleasing || isRenewing ? undefined : error);
    return isCrowded ? "crowded" : "failed";
  }

  /**
   * Whether a request of `select` can return to the token of the last stream.
   * @param {Connection} connection
   */
  #hasFallback({ credential }) {
    return this.selections.canRevert && this.tokens.hasFallbackFor(credential?.token);
  }

  /**
   * Whether a map should return to its old selectors, which would get no changes while it retries the new ones.
   * @param {RefusedError} error
   * @param {Connection} connection
   */
  #refusesSelect({ status }, connection) {
    const needsToken = status === 401 && (connection.credential?.token || this.tokens.hasLoggedIn);
    return this.selections.canRevert && status >= 400 && status < 500 && status !== 408 && !needsToken;
  }

  /** @param {RefusedError} error */
  #canRetry({ status, code }) {
    if (this.#hasWorked && !code) {
      return true;
    }
    return status === 401 ? this.tokens.canChange : status >= 500 || status === 408 || status === 429;
  }
}

/**
 * Sends a request once a call needs one, and closes the running connection when that request has its first message or needs
 * its place. The request stays in `session.successor`, also if the running connection ends first.
 * @param {Connection} running
 * @param {Session} session
 * @param {Syncs} syncs
 */
async function prepareSuccessor(running, session, syncs) {
  const { signal } = running;
  let failures = 0;
  while (!signal.aborted) {
    if (!syncs.needsRequest) {
      await waitFor(signal, { call: syncs, settle: syncs });
      continue;
    }
    const { last, isRefused } = session.tokens;
    const isServed = failures === 0 && !isRefused && syncs.hasCallUpTo(last.calls);
    const credential = isServed ? last : await session.tokens.forSync(signal).catch(() => undefined);
    if (!credential || (!credential.token && session.tokens.hasLoggedIn)) {
      await backOff(failures++, signal, { call: syncs });
      continue;
    }
    if (signal.aborted || !syncs.hasCallUpTo(credential.calls)) {
      continue;
    }
    const successor = new Connection(session);
    const makeRoom = () => {
      session.room.noteMiss();
      running.close("sync");
    };
    session.addSuccessor(successor);
    if (!session.room.isWorthTrying) {
      makeRoom();
    }
    successor.open(credential);
    const timer = setTimeout(() => successor.hasStream || makeRoom(), session.timing.responseTime);
    const outcome = await outcomeOf(successor);
    clearTimeout(timer);
    if (signal.aborted) {
      return;
    }
    if (outcome === "greeted") {
      session.room.forgetMisses();
      return running.close("sync");
    }
    if (outcome === "refused" || (outcome === "failed" && failures > 0)) {
      return makeRoom();
    }
    if (outcome === "denied") {
      session.tokens.refuse();
    }
    session.dropSuccessor();
    await backOff(failures++, signal, { call: syncs });
  }
}

/** @param {Connection} successor */
async function outcomeOf({ greeting }) {
  try {
    return endReason(await greeting) === "behind" ? "behind" : "greeted";
  } catch (error) {
    if (!(error instanceof RefusedError)) {
      return "failed";
    }
    return error.status === 401 ? "denied" : "refused";
  }
}

/**
 * Returns whether a successor can continue from the map's position. A state of its own could be older than the map.
 * @param {Connection} successor
 * @param {Session} session
 */
async function canTakeOver(successor, session) {
  const { after, window } = successor.selection;
  const greeting = await Promise.race([successor.greeting, abandoned(successor, session)]).catch(() => undefined);
  successor.signal.throwIfAborted();
  if (greeting?.name !== "hello") {
    return greeting?.name === "end";
  }
  if (greeting.id && after && epochOf(greeting.id) === epochOf(after) && successor.window === window) {
    return true;
  }
  session.resume?.syncs.greet(JSON.parse(greeting.data));
  return false;
}

/**
 * Waits until no call needs a successor's barrier. The map then gets a stream without one.
 * @type {(successor: Connection, session: Session) => Promise<undefined>}
 */
async function abandoned({ signal }, { resume }) {
  while (resume?.syncs.isPending && !signal.aborted) {
    await waitFor(signal, { settle: resume.syncs });
  }
}

/**
 * Watches keys, and yields every change in order. It reconnects and resumes by itself, and reads only as fast as you do.
 *
 * Browsers allow six connections to a host over HTTP/1.1, so prefer one watch with several selectors.
 *
 * @param {string | URL} url Where the server is mounted, without `/v1/watch`.
 * @param {Options} [options]
 * @returns {AsyncGenerator<Update, void, void>}
 * @throws {RefusedError} If a retry cannot help. Once the watch has worked, only the server itself can refuse it.
 */
function watch(url, options = {}) {
  return reconnect(url, options);
}

/**
 * Yields the updates of one connection after the other.
 * @param {string | URL} url
 * @param {Options} options
 * @param {Resume} [resume]
 * @returns {AsyncGenerator<Update, void, void>}
 */
async function* reconnect(url, options, resume) {
  const session = new Session(url, options, resume);
  const { selections, status } = session;
  const { signal } = options;
  const page = options.background ? undefined : globalThis.document;
  const syncs = resume?.syncs;
  const isPaused = () => signal?.aborted || (page?.hidden && !syncs?.isPending);
  /** @type {Connection | undefined} */
  let connection;
  const check = () => {
    if (isPaused()) {
      connection?.close("pause");
      session.dropSuccessor();
    } else if (connection?.isOpen && connection.selection !== selections.wanted()) {
      connection.close("select");
      session.dropSuccessor();
    }
  };
  const events = Object.entries({ abort: signal, visibilitychange: page, settle: syncs, select: selections });
  events.forEach(([event, target]) => target?.addEventListener(event, check));
  try {
    while (!signal?.aborted) {
      if (isPaused()) {
        session.pause();
        const woken = waitFor(signal, { visibilitychange: page, call: syncs });
        status.report("paused");
        await woken;
        if (!isPaused()) {
          status.report("connecting");
        }
        continue;
      }
      connection = session.begin() ?? new Connection(session);
      if (yield* attempt(connection, session)) {
        await backOff(session.countBackoff(), signal, { visibilitychange: globalThis.document, call: syncs, select: selections });
      }
    }
  } finally {
    events.forEach(([event, target]) => target?.removeEventListener(event, check));
    session.dropSuccessor();
    status.stop();
  }
}

/**
 * Yields the updates of one connection. Returns whether the next one must wait for the backoff.
 * @param {Connection} connection A successor is open already.
 * @param {Session} session
 * @returns {AsyncGenerator<Update, boolean, void>}
 */
async function* attempt(connection, session) {
  const { resume } = session;
  const isSuccessor = connection.isOpen;
  /** @type {State} */
  let end;
  try {
    if (!isSuccessor) {
      const needsState = session.state === "digests" || (["select", "revert"].includes(session.state) && !connection.selection.after);
      await resume?.prepare(needsState, connection.signal);
      await session.open(connection);
    } else if (!(await canTakeOver(connection, session))) {
      return false;
    }
    if (resume) {
      prepareSuccessor(connection, session, resume.syncs);
    }
    end = yield* follow(connection, session, isSuccessor ? connection.selection.after : undefined);
  } catch (error) {
    end = connection.interruption ?? session.recover(error, connection);
  } finally {
    connection.close();
    resume?.disconnect();
  }
  return session.enter(end, connection);
}

/** In milliseconds. */
const SYNC_TIMEOUT = 10_000;

/** @type {Snapshot<never>} */
const EMPTY_MAP = Object.freeze({ entries: Object.freeze([]), values: Object.freeze([]), status: "connecting", error: undefined });

/** @param {Status | "closed"} status */
const isConnected = (status) => status === "live" || status === "stale";

/**
 * A map at one moment. It never changes.
 * @template T
 * @typedef {object} Snapshot
 * @property {readonly (readonly [Bytes, T])[]} entries
 * @property {readonly T[]} values
 * @property {Status | "closed"} status
 * @property {any} error
 */

/** @typedef {Record<string, Row[string] | unknown[] | Record<string, unknown>>} TypedRow A row whose columns can also hold JSON and arrays. */

/**
 * The type of a map's values: `T`, or `TypedRow` if the map is `typed` and `T` has its default.
 * @template T, Typed
 * @typedef {[Typed] extends [true] ? ([T] extends [Bytes] ? TypedRow : T) : T} MapValue
 */

/** @typedef {CustomEvent<Extract<Update, { type: "state" | "changes" }>>} ChangeEvent */

/**
 * `EventTarget`, with the type of the event `change`.
 * @type {new () => {
 *   addEventListener(type: "change", listener: (event: ChangeEvent) => void, options?: Parameters<EventTarget["addEventListener"]>[2]): void,
 *   removeEventListener(type: "change", listener: (event: ChangeEvent) => void, options?: boolean | { capture?: boolean }): void,
 * } & EventTarget}
 */
const ChangeTarget = /** @type {any} */ (EventTarget);

/**
 * A copy of some keys that stays current. It always shows a state between two transactions, and keeps the last one
 * while the server is unreachable. Keys are not sorted.
 *
 * It fires `change` after each state and transaction, with the {@link Update} as `detail`, and `status` when
 * {@link LiveMap.status} changes.
 *
 * @template [T=Bytes]
 * @template {boolean} [Typed=boolean] Inferred from the option `typed`. Leave it out.
 */
class LiveMap extends ChangeTarget {
  #content;
  /** @type {Tables | undefined} */
  #tables;
  #syncs = new Syncs(() => this.#tables?.publish());
  #selections;
  /** @type {Snapshot<MapValue<T, Typed>> | undefined} Made on demand, because it takes linear time. */
  #snapshot;
  #closer = new AbortController();
  /** @type {Status | undefined} The status of a new connection. It applies once the content belongs to that connection. */
  #awaited;
  /** @type {unknown} Why the last connection has failed. */
  #failure;
  /** @type {Status | "closed"} "closed" is final: after `close`, a refusal, or an exception in `parse`. */
  status = "connecting";
  /** @type {any} Why the map is not live, or why `select` still lacks a new token: an `Error`, or whatever your function has thrown. */
  error;
  /** @type {string | undefined} The position of the content. */
  bookmark;
  /** @type {Freshness | undefined} The age of the content, if the server gives proofs. */
  freshness;

  /**
   * @overload
   * @param {string | URL} url Where the server is mounted, without `/v1/watch`.
   * @param {Omit<Options, "state" | "after" | "signal" | "onStatus" | "onFreshness"> & { parse?: undefined, typed: Typed }} options
   *   With `typed`, the values are rows, whose JSON and array columns are values instead of text.
   */
  /**
   * @overload
   * @param {string | URL} url Where the server is mounted, without `/v1/watch`.
   * @param {Omit<Options, "state" | "after" | "signal" | "onStatus" | "onFreshness"> & { parse?: (value: Bytes) => T, typed?: boolean }} [options]
   *   With `typed`, JSON and array columns are values instead of text, and `parse` defaults to `parseRow`.
   */
  /**
   * @param {string | URL} url
   * @param {Options & { parse?: (value: Bytes) => T, typed?: boolean }} [options]
   * @throws {TypeError} If an option is unknown, or a selector is `null`.
   */
  constructor(url, { typed = false, parse = typed ? parseRow : (value) => /** @type {T} */ (value), ...options } = {}) {
    super();
    checkOptions(options, MAP_OPTIONS, url);
    this.#content = new Content(parse, typed);
    this.#selections = new Selections(options, () => this.#tables?.publish());
    this.#selections.fallback.addEventListener("change", () => this.#publishStatus(this.status));
    this.subscribe = this.subscribe.bind(this);
    this.getSnapshot = this.getSnapshot.bind(this);
    /** @type {Promise<void>} Resolves after the first state. Rejects if the map is closed before. */
    this.ready = new Promise((resolve, reject) => {
      this.addEventListener("change", () => resolve(), { once: true });
      this.#follow(url, options).then(() => reject(this.#closeReason()));
    });
    this.ready.catch(() => {});
  }

  /**
   * @param {string | URL} url
   * @param {Options} options
   */
  async #follow(url, options) {
    const [signal, onStatus] = [this.#closer.signal, this.#onStatus.bind(this)];
    const onFreshness = (/** @type {Freshness | undefined} */ freshness) => {
      this.freshness = freshness;
    };
    const resume = new Resume(this.#content, this.#syncs, this.#selections);
    await Promise.resolve();
    try {
      for await (const update of reconnect(url, { ...options, state: true, signal, onStatus, onFreshness }, resume)) {
        this.#apply(update);
      }
    } catch (error) {
      this.#setStatus("closed", error);
    }
  }

  /** @param {Update} update */
  #apply(update) {
    const isFirst = !this.#content.hasState;
    const replacements = this.#content.apply(update);
    this.#tables?.apply(replacements);
    if (update.type === "progress" && replacements.length > 0) {
      update = { type: "changes", bookmark: update.bookmark, revision: `${revisionOf(update.bookmark)}`, changes: [] };
    }
    this.bookmark = update.bookmark;
    const hasChanged = update.type === "state" || update.type === "changes";
    if (hasChanged) {
      this.#snapshot = undefined;
    }
    if (this.#awaited) {
      this.#setStatus(this.#awaited);
    }
    if (isFirst) {
      this.#tables?.publish();
    } else if (!isConnected(this.status) && this.status !== "closed") {
      this.#tables?.postpone();
    } else if (hasChanged) {
      this.#tables?.schedule();
    }
    if (hasChanged) {
      this.dispatchEvent(new CustomEvent("change", { detail: update.type === "state" ? withPlainEntries(update) : update }));
    }
  }

  /**
   * @param {Status} status
   * @param {unknown} [error]
   */
  #onStatus(status, error) {
    if (isConnected(status) && !isConnected(this.status)) {
      this.#awaited = status;
    } else {
      this.#setStatus(status, error);
    }
  }

  /**
   * @param {Status | "closed"} status
   * @param {unknown} [error]
   */
  #setStatus(status, error) {
    this.#awaited = undefined;
    this.#failure = error;
    this.#publishStatus(status);
  }

  /** @param {Status | "closed"} status */
  #publishStatus(status) {
    const error = status === "closed" ? this.#failure : (this.#failure ?? this.#selections.fallback.error);
    if (this.status !== "closed" && (this.status !== status || this.error !== error)) {
      [this.status, this.error] = [status, error];
      this.#snapshot &&= Object.freeze({ ...this.#snapshot, status, error });
      this.#tables?.schedule();
      if (status === "closed") {
        this.#syncs.close(this.#closeReason());
        this.#selections.reject(this.#closeReason());
      }
      this.dispatchEvent(new Event("status"));
    }
  }

  #closeReason() {
    return this.error ?? new Error("the map was closed");
  }

  get size() {
    return this.#content.rows.size;
  }

  /**
   * @param {Bytes} key
   * @returns {MapValue<T, Typed> | undefined}
   */
  get(key) {
    return this.#content.rows.get(identify(key))?.parsed;
  }

  /** @param {Bytes} key */
  has(key) {
    return this.#content.rows.has(identify(key));
  }

  /** @returns {IterableIterator<[Bytes, MapValue<T, Typed>]>} */
  *[Symbol.iterator]() {
    for (const row of this.#content.rows.values()) {
      yield row.entry;
    }
  }

  /** @returns {IterableIterator<[Bytes, MapValue<T, Typed>]>} */
  entries() {
    return this[Symbol.iterator]();
  }

  /** @returns {Generator<Bytes, void, void>} */
  *keys() {
    for (const row of this.#content.rows.values()) {
      yield row.key;
    }
  }

  /** @returns {Generator<MapValue<T, Typed>, void, void>} */
  *values() {
    for (const row of this.#content.rows.values()) {
      yield row.parsed;
    }
  }

  /**
   * Returns the same object until the content or the status changes. It works without `this`, as React needs it:
   * `useSyncExternalStore(map.subscribe, map.getSnapshot)`.
   * @returns {Snapshot<MapValue<T, Typed>>}
   */
  getSnapshot() {
    if (!this.#snapshot) {
      const entries = [...this.#content.rows.values()].map((row) => row.entry);
      const values = Object.freeze(entries.map((entry) => entry[1]));
      this.#snapshot = Object.freeze({ entries: Object.freeze(entries), values, status: this.status, error: this.error });
    }
    return this.#snapshot;
  }

  /**
   * Calls the listener whenever there is a new snapshot. It works without `this`.
   * @param {() => void} listener
   * @returns {() => void} Ends the subscription. The map stays open.
   */
  subscribe(listener) {
    const notify = () => listener();
    const events = ["change", "status"];
    events.forEach((event) => this.addEventListener(event, notify));
    return () => events.forEach((event) => this.removeEventListener(event, notify));
  }

  /**
   * Returns an empty snapshot, for rendering on a server and for hydration. It works without `this`.
   * @returns {Snapshot<MapValue<T, Typed>>}
   */
  getServerSnapshot() {
    return EMPTY_MAP;
  }

  /**
   * Returns the view of a table, which is the same object for each call. An unknown table is empty.
   * @template [R=MapValue<T, Typed>] The type of the table's rows. Nothing checks it at run time.
   * @param {string} name
   * @returns {Table<R>}
   */
  table(name) {
    this.#tables ??= new Tables(this.#content, this);
    return this.#tables.view(name);
  }

  /**
   * Resolves once the map and its tables' snapshots have every transaction that was committed before this call.
   *
   * Rejects if the server cannot confirm that, if the map is closed, or with a `TimeoutError`.
   * @param {{ timeout?: number }} [options] In milliseconds: 10,000 by default.
   * @returns {Promise<void>}
   */
  sync({ timeout = SYNC_TIMEOUT } = {}) {
    return this.#syncs.add(timeout);
  }

  /**
   * Replaces the map's selectors. It shows its old rows until the new ones are complete, and loads only those that it lacks.
   *
   * Resolves once the map and its tables' snapshots have the rows of this call, or of a later one. If the server refuses
   * the selectors, or has no rule for one of their tables, it rejects, and the map keeps its old ones.
   *
   * If the token function fails, the rows are those of the previous token. The map then sets `error`, and asks until it has a token.
   * @param {string | Selector | readonly (string | Selector)[]} selectors A string is the name of a table.
   * @returns {Promise<void>}
   */
  async select(selectors) {
    if (this.status === "closed") {
      throw this.#closeReason();
    }
    return this.#selections.select([selectors].flat());
  }

  /** Disconnects. The content stays. */
  close() {
    this.#closer.abort();
    this.#setStatus("closed");
  }
}

export { LiveMap, RefusedError, parseRow, watch };
