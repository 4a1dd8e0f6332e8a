/**
 * A string if the bytes are UTF-8.
 */
export type Bytes = string | Uint8Array;
export type Change = {
    key: Bytes;
    /**
     * `null` for a delete.
     */
    value: Bytes | null;
    /**
     * `null` if the key did not exist, and missing if that is unknown.
     */
    prev?: Bytes | null | undefined;
};
/**
 * An item of a watch. Pass its `bookmark` as `after` to resume behind it. Revisions are decimal strings.
 *
 * - `state` replaces everything received before.
 * - `changes` is one whole transaction.
 * - `progress` only moves the bookmark. Without `state`, the first one says that the watch exists.
 * - `reset` says that changes are missing, and why. A watch with `state` gets a new state instead.
 */
export type Update = {
    bookmark: string;
} & ({
    type: "state";
    revision: string;
    entries: {
        key: Bytes;
        value: Bytes;
        revision: string;
    }[];
} | {
    type: "changes";
    revision: string;
    changes: Change[];
} | {
    type: "progress";
} | {
    type: "reset";
    reason: string;
});
/**
 * "stale" means that the server is reachable, but its source is not live, or the age exceeds its bound. Changes may be
 * missing until it is "live" again.
 */
export type Status = "connecting" | "live" | "stale" | "paused";
/**
 * In milliseconds.
 */
export type Freshness = {
    /**
     * The watch has every change that is older than this. It grows until the next proof.
     */
    age: number;
    /**
     * The age above which the watch is "stale".
     */
    staleAfter: number;
};
/**
 * A row of any table, by its columns.
 */
export type Row = Record<string, null | boolean | number | bigint | Bytes>;
/**
 * A value for each column.
 */
export type Where = Record<string, string | number | bigint | boolean>;
/**
 * A bearer token, if the user has one.
 */
export type Token = string | null | undefined;
/**
 * Returns the token for a new connection. After a refusal it is called again, with the backoff and with `refused`:
 * bypass the cache of your login library then.
 */
export type TokenSource = ((last: {
    refused: boolean;
}) => Token | Promise<Token>) | (() => Token | Promise<Token>);
/**
 * Selectors form a union. Without one, the watch has every permitted key.
 */
export type Options = {
    key?: Bytes | Bytes[] | undefined;
    prefix?: Bytes | Bytes[] | undefined;
    /**
     * From a key up to, but not including, another.
     */
    range?: {
        from: Bytes;
        to?: Bytes;
    } | undefined;
    /**
     * The rows of this table.
     */
    table?: string | undefined;
    /**
     * Only those rows of `table`. It needs `kvwatch serve --key` with these columns.
     */
    where?: Record<string, string | number | bigint | boolean> | Record<string, string | number | bigint | boolean>[] | undefined;
    /**
     * Only this many of those rows, with the greatest keys, and all that come later. It needs `state`.
     */
    last?: number | undefined;
    /**
     * Begin with the current keys, and send them again after missed changes.
     */
    state?: boolean | undefined;
    /**
     * The bookmark of an earlier watch with the same selectors.
     */
    after?: string | undefined;
    /**
     * Add previous values.
     */
    prev?: boolean | undefined;
    /**
     * A bearer token. A function is called for each connection.
     */
    token?: Token | TokenSource;
    /**
     * As in `fetch`: "include" sends cookies to another origin.
     */
    credentials?: RequestCredentials | undefined;
    /**
     * Stay connected while the page is hidden.
     */
    background?: boolean | undefined;
    /**
     * Ends the watch without an error.
     */
    signal?: AbortSignal | undefined;
    /**
     * The error is why the last connection failed. A
     * resumed watch is "live" after its missed changes. With `state`, it says so just before the last of them.
     */
    onStatus?: ((status: Status, error?: unknown) => void) | undefined;
    /**
     * Gets each proof, or `undefined` if there is none.
     */
    onFreshness?: ((freshness: Freshness | undefined) => void) | undefined;
};
export type Selector = Pick<Options, "key" | "prefix" | "range" | "table" | "where" | "last">;
export type Message = {
    name: string;
    id: string | undefined;
    data: string;
};
export type Call = {
    /**
     * Its place among all calls, from 1.
     */
    number: number;
    stage: "unsent" | "sent" | "confirmed";
    settle: (error?: unknown) => void;
};
/**
 * A table at one moment. It never changes.
 */
export type TableSnapshot<T> = {
    rows: readonly T[];
    status: Status | "closed";
    error: any;
};
/**
 * One table of a map. Its functions work without `this`.
 */
export type Table<T> = {
    /**
     * Finds a current row by all columns of its primary key.
     */
    get: (...primaryKey: Row[string][]) => T | undefined;
    /**
     * The current rows, unsorted. The array stays the same until one of them changes.
     */
    rows: readonly T[];
    /**
     * Calls the listener for each new snapshot: at most once
     * per task, and once for all changes that the map has missed. Returns a function that ends the subscription.
     */
    subscribe: (listener: () => void) => () => void;
    /**
     * The snapshots of all tables advance together, just before the listeners run.
     */
    getSnapshot: () => TableSnapshot<T>;
    /**
     * An empty snapshot, for rendering on a server and for hydration.
     */
    getServerSnapshot: () => TableSnapshot<T>;
};
/**
 * A request has the first task that applies:
 * - "select": the page has called `select`, and the map has not asked for a token since.
 * - "load": the map has the token for the new selection, but still shows the old rows.
 * - "revert": the server has refused the new selection, and the map returns to the old one.
 * - "handover": `sync` waits, and the request is a successor, or replaces a successor that could not take over.
 * - "sync": `sync` waits, and the request has no successor to replace.
 * - "watch": no call waits, and the map only needs a stream.
 */
export type Task = "watch" | "sync" | "handover" | "select" | "load" | "revert";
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
 */
export type TokenKind = "new" | "renewed" | "quick" | "optional" | "refreshed" | "last" | "usable" | "selected" | "stream" | "probe";
export type State = keyof typeof STATES;
export type Credential = {
    token: Token;
    /**
     * How many calls of `sync` came before the token was asked for. A later one may need newer claims.
     */
    calls: number;
    /**
     * The same for `select`.
     */
    selects: number;
    /**
     * Whether `select` has tried a refresh, so that status 401 rejects it.
     */
    isLastTry?: boolean | undefined;
};
export type TokenCall = {
    /**
     * Rejects if the token function throws.
     */
    end: Promise<void>;
    /**
     * As in its credential.
     */
    calls: number;
};
/**
 * A map at one moment. It never changes.
 */
export type Snapshot<T> = {
    entries: readonly (readonly [Bytes, T])[];
    values: readonly T[];
    status: Status | "closed";
    error: any;
};
/**
 * A row whose columns can also hold JSON and arrays.
 */
export type TypedRow = Record<string, Row[string] | unknown[] | Record<string, unknown>>;
/**
 * The type of a map's values: `T`, or `TypedRow` if the map is `typed` and `T` has its default.
 */
export type MapValue<T, Typed> = [Typed] extends [true] ? ([T] extends [Bytes] ? TypedRow : T) : T;
export type ChangeEvent = CustomEvent<Extract<Update, {
    type: "state" | "changes";
}>>;
declare const LiveMap_base: new () => {
    addEventListener(type: "change", listener: (event: ChangeEvent) => void, options?: Parameters<EventTarget["addEventListener"]>[2]): void;
    removeEventListener(type: "change", listener: (event: ChangeEvent) => void, options?: boolean | {
        capture?: boolean;
    }): void;
} & EventTarget;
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
export class LiveMap<T = Bytes, Typed extends boolean = boolean> extends LiveMap_base {
    /**
     * @overload
     * @param {string | URL} url Where the server is mounted, without `/v1/watch`.
     * @param {Omit<Options, "state" | "after" | "signal" | "onStatus" | "onFreshness"> & { parse?: undefined, typed: Typed }} options
     *   With `typed`, the values are rows, whose JSON and array columns are values instead of text.
     */
    constructor(url: string | URL, options: Omit<Options, "state" | "after" | "signal" | "onStatus" | "onFreshness"> & {
        parse?: undefined;
        typed: Typed;
    });
    /**
     * @overload
     * @param {string | URL} url Where the server is mounted, without `/v1/watch`.
     * @param {Omit<Options, "state" | "after" | "signal" | "onStatus" | "onFreshness"> & { parse?: (value: Bytes) => T, typed?: boolean }} [options]
     *   With `typed`, JSON and array columns are values instead of text, and `parse` defaults to `parseRow`.
     */
    constructor(url: string | URL, options?: (Omit<Options, "state" | "after" | "signal" | "onStatus" | "onFreshness"> & {
        parse?: (value: Bytes) => T;
        typed?: boolean;
    }) | undefined);
    /** @type {Status | "closed"} "closed" is final: after `close`, a refusal, or an exception in `parse`. */
    status: Status | "closed";
    /** @type {any} Why the map is not live, or why `select` still lacks a new token: an `Error`, or whatever your function has thrown. */
    error: any;
    /** @type {string | undefined} The position of the content. */
    bookmark: string | undefined;
    /** @type {Freshness | undefined} The age of the content, if the server gives proofs. */
    freshness: Freshness | undefined;
    /**
     * Calls the listener whenever there is a new snapshot. It works without `this`.
     * @param {() => void} listener
     * @returns {() => void} Ends the subscription. The map stays open.
     */
    subscribe(listener: () => void): () => void;
    /**
     * Returns the same object until the content or the status changes. It works without `this`, as React needs it:
     * `useSyncExternalStore(map.subscribe, map.getSnapshot)`.
     * @returns {Snapshot<MapValue<T, Typed>>}
     */
    getSnapshot(): Snapshot<MapValue<T, Typed>>;
    /** @type {Promise<void>} Resolves after the first state. Rejects if the map is closed before. */
    ready: Promise<void>;
    get size(): number;
    /**
     * @param {Bytes} key
     * @returns {MapValue<T, Typed> | undefined}
     */
    get(key: Bytes): MapValue<T, Typed> | undefined;
    /** @param {Bytes} key */
    has(key: Bytes): boolean;
    /** @returns {IterableIterator<[Bytes, MapValue<T, Typed>]>} */
    entries(): IterableIterator<[Bytes, MapValue<T, Typed>]>;
    /** @returns {Generator<Bytes, void, void>} */
    keys(): Generator<Bytes, void, void>;
    /** @returns {Generator<MapValue<T, Typed>, void, void>} */
    values(): Generator<MapValue<T, Typed>, void, void>;
    /**
     * Returns an empty snapshot, for rendering on a server and for hydration. It works without `this`.
     * @returns {Snapshot<MapValue<T, Typed>>}
     */
    getServerSnapshot(): Snapshot<MapValue<T, Typed>>;
    /**
     * Returns the view of a table, which is the same object for each call. An unknown table is empty.
     * @template [R=MapValue<T, Typed>] The type of the table's rows. Nothing checks it at run time.
     * @param {string} name
     * @returns {Table<R>}
     */
    table<R = MapValue<T, Typed>>(name: string): Table<R>;
    /**
     * Resolves once the map and its tables' snapshots have every transaction that was committed before this call.
     *
     * Rejects if the server cannot confirm that, if the map is closed, or with a `TimeoutError`.
     * @param {{ timeout?: number }} [options] In milliseconds: 10,000 by default.
     * @returns {Promise<void>}
     */
    sync({ timeout }?: {
        timeout?: number;
    }): Promise<void>;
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
    select(selectors: string | Selector | readonly (string | Selector)[]): Promise<void>;
    /** Disconnects. The content stays. */
    close(): void;
    /** @returns {IterableIterator<[Bytes, MapValue<T, Typed>]>} */
    [Symbol.iterator](): IterableIterator<[Bytes, MapValue<T, Typed>]>;
    #private;
}
/** The server, or a proxy in front of it, has refused a watch. */
export class RefusedError extends Error {
    /**
     * @param {string} message
     * @param {number} status The status of the response.
     * @param {string} [code] The server's name for the error, such as "forbidden". A proxy's refusal has none.
     */
    constructor(message: string, status: number, code?: string);
    status: number;
    code: string | undefined;
}
/**
 * Parses a row without loss. Integers beyond 2^53 become a `bigint`, and blobs a `Uint8Array`.
 * @template [T=Row] The type of your table's rows. Nothing checks it at run time.
 * @param {Bytes} value
 * @returns {T}
 */
export function parseRow<T = Record<string, number | bigint | boolean | Bytes | null>>(value: Bytes): T;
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
export function watch(url: string | URL, options?: Options): AsyncGenerator<Update, void, void>;
declare namespace STATES {
    namespace pause {
        let backoff: "never";
        let barrier: "yes";
        let task: "watch";
        let grace: "handover";
        let room: "forgets";
    }
    namespace failed {
        let backoff_1: "always";
        export { backoff_1 as backoff };
        let barrier_1: "no";
        export { barrier_1 as barrier };
        let task_1: "watch";
        export { task_1 as task };
        let grace_1: "none";
        export { grace_1 as grace };
        let room_1: "forgets";
        export { room_1 as room };
    }
    namespace crowded {
        let backoff_2: "always";
        export { backoff_2 as backoff };
        let barrier_2: "unchanged";
        export { barrier_2 as barrier };
        let task_2: "unchanged";
        export { task_2 as task };
        let grace_2: "none";
        export { grace_2 as grace };
        let room_2: "remembers";
        export { room_2 as room };
    }
    namespace permission {
        let backoff_3: "idle";
        export { backoff_3 as backoff };
        let barrier_3: "no";
        export { barrier_3 as barrier };
        let task_3: "watch";
        export { task_3 as task };
        let grace_3: "handover";
        export { grace_3 as grace };
        let room_3: "forgets";
        export { room_3 as room };
    }
    namespace outdated {
        let backoff_4: "idle";
        export { backoff_4 as backoff };
        let barrier_4: "unchanged";
        export { barrier_4 as barrier };
        let task_4: "watch";
        export { task_4 as task };
        let grace_4: "handover";
        export { grace_4 as grace };
        let room_4: "remembers";
        export { room_4 as room };
    }
    namespace unproven {
        let backoff_5: "never";
        export { backoff_5 as backoff };
        let barrier_5: "no";
        export { barrier_5 as barrier };
        let task_5: "watch";
        export { task_5 as task };
        let grace_5: "all";
        export { grace_5 as grace };
        let room_5: "remembers";
        export { room_5 as room };
    }
    namespace refresh {
        let backoff_6: "never";
        export { backoff_6 as backoff };
        let barrier_6: "no";
        export { barrier_6 as barrier };
        let task_6: "watch";
        export { task_6 as task };
        let grace_6: "all";
        export { grace_6 as grace };
        let room_6: "forgets";
        export { room_6 as room };
    }
    namespace wake {
        let backoff_7: "never";
        export { backoff_7 as backoff };
        let barrier_7: "no";
        export { barrier_7 as barrier };
        let task_7: "watch";
        export { task_7 as task };
        let grace_7: "handover";
        export { grace_7 as grace };
        let room_7: "forgets";
        export { room_7 as room };
    }
    namespace clock {
        let backoff_8: "idle";
        export { backoff_8 as backoff };
        let barrier_8: "no";
        export { barrier_8 as barrier };
        let task_8: "watch";
        export { task_8 as task };
        let grace_8: "handover";
        export { grace_8 as grace };
        let room_8: "forgets";
        export { room_8 as room };
    }
    namespace digests {
        let backoff_9: "repeated";
        export { backoff_9 as backoff };
        let barrier_9: "unchanged";
        export { barrier_9 as barrier };
        let task_9: "unchanged";
        export { task_9 as task };
        let grace_9: "handover";
        export { grace_9 as grace };
        let room_9: "remembers";
        export { room_9 as room };
    }
    namespace sync {
        let backoff_10: "never";
        export { backoff_10 as backoff };
        let barrier_10: "yes";
        export { barrier_10 as barrier };
        let task_10: "watch";
        export { task_10 as task };
        let grace_10: "handover";
        export { grace_10 as grace };
        let room_10: "remembers";
        export { room_10 as room };
    }
    namespace select {
        let backoff_11: "never";
        export { backoff_11 as backoff };
        let barrier_11: "no";
        export { barrier_11 as barrier };
        let task_11: "watch";
        export { task_11 as task };
        let grace_11: "all";
        export { grace_11 as grace };
        let room_11: "forgets";
        export { room_11 as room };
    }
    namespace revert {
        let backoff_12: "never";
        export { backoff_12 as backoff };
        let barrier_12: "no";
        export { barrier_12 as barrier };
        let task_12: "revert";
        export { task_12 as task };
        let grace_12: "all";
        export { grace_12 as grace };
        let room_12: "forgets";
        export { room_12 as room };
    }
    namespace login {
        let backoff_13: "never";
        export { backoff_13 as backoff };
        let barrier_13: "no";
        export { barrier_13 as barrier };
        let task_13: "watch";
        export { task_13 as task };
        let grace_13: "all";
        export { grace_13 as grace };
        let room_13: "forgets";
        export { room_13 as room };
    }
}
export {};
