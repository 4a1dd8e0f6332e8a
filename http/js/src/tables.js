// The views of a map's tables.

import { setOrDelete } from "./content.js";
import { normalize, prefixOf, primaryKeyOf, tablePrefix } from "./keys.js";
/** @import { Content, HeldRow, Replacement } from "./content.js" */
/** @import { Row, Status } from "./types.js" */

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
      // A row that moves to another owner may get its new key before it loses the old one.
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
export class Tables {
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
    // A listener may read any table, so all snapshots advance first.
    changed.forEach(([, table]) => (table.snapshot = undefined));
    changed.forEach(([, table]) => table.events.dispatchEvent(new Event("publish")));
  }
}
