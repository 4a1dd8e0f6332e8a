// The keys that a watch asks for, and its position in them.

import { Fallback } from "./fallback.js";
import { tablePrefix } from "./keys.js";
import { SELECTOR_OPTIONS, checkOptions, encodeKeys, encodeRows } from "./options.js";
import { RefusedError } from "./request.js";
/** @import { Options, Selector } from "./types.js" */

/** A bookmark is valid only for its keys, so each selection has its own position. */
export class Selection {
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
export function checkTables(selectors, keys = "") {
  // Only the rules of `kvwatch serve` are sure to list whole tables.
  if (!keys.split("&").every((part) => /^prefix=[^/]+\/$/.test(part))) {
    return;
  }
  const listed = new URLSearchParams(keys).getAll("prefix");
  for (const { table = "", where, last } of selectors) {
    // With `where` or `last`, the server finds the table as SQL does: in any case, and with or without its schema.
    const spell = (/** @type {string} */ prefix) => (where || last ? prefix.toLowerCase().replace(/^.*\.|"/g, "") : prefix);
    if (!listed.map(spell).includes(spell(tablePrefix(table)))) {
      throw new RefusedError(`no rule grants the table "${table}": check its name`, 403, "forbidden");
    }
  }
}

/** The selection whose rows a map shows, and the one that it wants. It fires `select` when that changes. */
export class Selections extends EventTarget {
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
    // A listener may repeat its call when reloaded rows arrive. Another token would bring them again, for ever.
    const isEcho = wanted?.isReload && wanted.after !== undefined && this.#shown !== wanted;
    // A handler of scrolling repeats its call until the rows arrive.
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
    // Without a call, the server has refused the map's own return. The shown rows are then all that is left.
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
