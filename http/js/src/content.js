// The rows that a map holds.

import { areEqual, identify } from "./bytes.js";
import { convertColumns, convertibleColumns } from "./columns.js";
import { prefixOf } from "./keys.js";
import { parseRow } from "./row.js";
/** @import { Bytes, Row, Update } from "./types.js" */

/** One version of a row. */
export class HeldRow {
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
export class Replacement {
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
export class Content {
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
    // `parse` may change or transfer the bytes that it gets.
    const copy = typeof raw === "string" ? raw : raw.slice();
    const parsed = this.#parse.call(undefined, raw);
    // A copy of the row shares its strings, so it is far smaller than the text. The application may change its own.
    const source = this.#parse === parseRow && isJsonOf(raw, parsed) ? { ...parsed } : copy;
    return new HeldRow(key, source, this.typesTag ? convertColumns(parsed, this.#columns.get(prefixOf(key))) : parsed);
  }
}

/**
 * Returns a state for listeners. The text of its kept rows is made on demand, because few of them read it.
 * @param {Extract<Update, { type: "state" }>} state
 */
export function withPlainEntries({ entries: rows, ...state }) {
  /** @type {typeof rows | undefined} */
  let entries;
  // The earlier revision of a kept row may belong to another instance.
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
export function setOrDelete(rows, id, row) {
  if (row) {
    rows.set(id, row);
  } else {
    rows.delete(id);
  }
}
