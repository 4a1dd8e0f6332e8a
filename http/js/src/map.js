// The public face of a live copy: its status, its events and its snapshots.

import { identify } from "./bytes.js";
import { Content, withPlainEntries } from "./content.js";
import { MAP_OPTIONS, checkOptions } from "./options.js";
import { Resume } from "./resume.js";
import { parseRow } from "./row.js";
import { Selections } from "./selection.js";
import { Syncs } from "./syncs.js";
import { Tables } from "./tables.js";
import { revisionOf } from "./updates.js";
import { reconnect } from "./watch.js";
/** @import { Table } from "./tables.js" */
/** @import { Bytes, Freshness, Options, Row, Selector, Status, Update } from "./types.js" */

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
export class LiveMap extends ChangeTarget {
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
    // Listeners of `status` need not wait for it.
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
    // The caller can add its listeners first.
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
      // New column types have changed values without a transaction.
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
      // The snapshots are current when `ready` resolves.
      this.#tables?.publish();
    } else if (!isConnected(this.status) && this.status !== "closed") {
      // The end of the backlog changes the status, which publishes all of it.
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
