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
export type Message = {
    name: string;
    id: string | undefined;
    data: string;
};
/**
 * What outlasts a connection.
 */
export type Session = {
    endpoint: URL;
    options: Options;
    query: string;
    /**
     * The parameters that must be in the URL.
     */
    rows: string[];
    failures: number;
    /**
     * The requests in a row that got no `hello` in time.
     */
    timeouts: number;
    /**
     * The successors in a row that found no spare connection or stream.
     */
    crowded: number;
    /**
     * Whether the next connection serves `sync` itself. Otherwise the map gets its stream first.
     */
    mayWait: boolean;
    /**
     * The shortest time from a request to its response, in milliseconds.
     */
    roundTrip: number;
    status: StatusReporter;
    tokens: Tokens;
    /**
     * Only a map has it.
     */
    resume?: Resume | undefined;
    /**
     * A request that was sent beside the running connection.
     */
    successor?: Connection | undefined;
    /**
     * Whether a successor has got a token, and no request has used it for a stream yet.
     */
    isHandover: boolean;
    /**
     * The time by which the server should have freed the stream that was closed for a handover.
     */
    releaseDue: number;
    /**
     * Why the last connection has ended, if as planned.
     */
    end?: "pause" | "digests" | "clock" | "permission" | "sync" | "wake" | undefined;
    after?: string | undefined;
    /**
     * The keys that the server has chosen.
     */
    keys?: string | undefined;
    /**
     * The reason of a reset that is still to be reported.
     */
    missed?: string | undefined;
    hasWorked?: boolean | undefined;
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
export type Credential = {
    token: Token;
    /**
     * How many calls of `sync` came before the token was asked for. A later one may need newer claims.
     */
    calls: number;
    /**
     * Whether it stands in for a failed call of the token function.
     */
    isFallback?: boolean | undefined;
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
    /** @type {any} Why the map is not live, if something has failed: an `Error`, or whatever your function has thrown. */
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
/** Reports the status of a watch, and turns "live" into "stale" while its last proof has expired. */
declare class StatusReporter {
    /** @param {Options} options */
    constructor(options: Options);
    /**
     * @param {Status} status
     * @param {unknown} [error]
     */
    report(status: Status, error?: unknown): void;
    /**
     * Takes the proof of an event, if it has one.
     * @param {Message} message
     * @param {StreamClock} clock
     */
    read({ name, id, data }: Message, clock: StreamClock): void;
    /** @param {string} bookmark The position of the next update. */
    reach(bookmark: string): void;
    get isExpired(): boolean;
    /** On a link with a long delay, a new request doubles the age for a moment. That must not end "live". */
    get canPause(): boolean;
    stop(): void;
    #private;
}
declare class Tokens {
    /**
     * @param {Options} options
     * @param {Syncs} [syncs] Its event `call` repeats a call that hangs.
     */
    constructor(options: Options, syncs?: Syncs);
    /** Whether the server has refused the last token. */
    isRefused: boolean;
    get last(): Credential;
    /** @param {Token} token The server has accepted it. */
    accept(token: Token): void;
    /** Asks for a token that nobody waits for yet. It becomes the last one, and a failure changes nothing. */
    prefetch(): Promise<void>;
    /**
     * Waits for a token, and throws if the function does.
     * @param {AbortSignal} signal
     * @param {(error: Error) => void} [onOverdue] Without it, the wait ends with that error.
     */
    next(signal: AbortSignal, onOverdue?: (error: Error) => void): Promise<Credential>;
    /**
     * Like `next`, for a request that replaces a working connection. If the function fails, the newest token
     * that was not refused serves.
     * @param {AbortSignal} signal
     * @param {(error: Error) => void} [onOverdue]
     */
    renew(signal: AbortSignal, onOverdue?: (error: Error) => void): Promise<Credential>;
    #private;
}
/** Adds the barrier, digests and column types to the requests of a map, and reads the server's responses to them. */
declare class Resume {
    /**
     * @param {Content} content
     * @param {Syncs} syncs
     */
    constructor(content: Content, syncs: Syncs);
    syncs: Syncs;
    /**
     * Computes the digests for the next request. The rows cannot change meanwhile, because no connection is open.
     * @param {boolean} areDigestsWanted
     * @param {AbortSignal} signal
     */
    prepare(areDigestsWanted: boolean, signal: AbortSignal): Promise<void>;
    /** Whether requests leave the bookmark out. */
    get wantsState(): boolean;
    /**
     * Returns the parameters of the request that is about to be sent.
     * @param {boolean} isSuccessor
     * @param {boolean} mayWait
     * @param {number} calls The number of calls of `sync` that its token serves.
     */
    begin(isSuccessor: boolean, mayWait: boolean, calls: number): {
        parameters: string[];
        offer: "ask" | "digests" | undefined;
    };
    /** @param {Connection} connection Its response is a stream. */
    accept({ offer }: Connection): void;
    /**
     * Notes the failure of a connection. Returns whether it was a refusal of digests, which a plain request avoids.
     * @param {unknown} error
     * @param {Connection} connection
     */
    fallBack(error: unknown, { offer, hasStream }: Connection): boolean;
    /** @param {Message} message */
    read({ name, id, data }: Message): void;
    /** Notes that the map's next update is from this connection. */
    reach(): void;
    /** @param {{ key: Bytes, value: Bytes }[]} entries */
    addPage(entries: {
        key: Bytes;
        value: Bytes;
    }[]): void;
    /** @param {boolean} [hasMore] Whether the transaction has more parts. */
    addPart(hasMore?: boolean): void;
    /** Keeps the progress of a connection that has ended. */
    disconnect(): void;
    /**
     * Returns the entries of the runs that the server has named.
     * @param {{ first: number, last: number }} named
     */
    keep({ first, last }: {
        first: number;
        last: number;
    }): {
        key: Bytes;
        value: string | Uint8Array<ArrayBuffer>;
    }[];
    #private;
}
declare class Connection {
    /** @param {Session} session */
    constructor(session: Session);
    signal: AbortSignal;
    /** @type {Session["end"]} Why the module itself has closed it. */
    interruption: Session["end"];
    /** @type {"ask" | "digests" | undefined} What the request says about the map's rows. */
    offer: "ask" | "digests" | undefined;
    /** @type {Credential | undefined} Set once the request is sent. */
    credential: Credential | undefined;
    hasStream: boolean;
    clock: StreamClock;
    /** @type {Promise<Message>} The first message, once the request is sent. */
    greeting: Promise<Message>;
    /**
     * Sends the request. Failures reject `greeting`.
     * @param {Credential} credential
     */
    open(credential: Credential): void;
    next(): Promise<Message>;
    /** @param {Session["end"]} [interruption] */
    close(interruption?: Session["end"]): void;
    #private;
}
/** The server's times count from the arrival of the request. Counted from before it was sent, no proof looks too young. */
declare class StreamClock {
    /** @param {boolean} [isRenewal] A link that is always slow must not cause one request after the other. */
    constructor(isRenewal?: boolean);
    /**
     * @param {{ time: number, age: number, stale_after: number }} proof
     * @returns {Freshness}
     */
    freshness({ time, age, stale_after: staleAfter }: {
        time: number;
        age: number;
        stale_after: number;
    }): Freshness;
    /** Whether the error has grown so large that a new request should set the clock again. */
    get isImprecise(): boolean;
    #private;
}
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
declare class Syncs extends EventTarget {
    /** @param {() => void} beforeResolve */
    constructor(beforeResolve: () => void);
    /** The number of calls so far. */
    count: number;
    get hasUnsent(): boolean;
    get isPending(): boolean;
    /** A connection first delivers its state or backlog and serves its own calls, so that new calls starve nothing. */
    get needsRequest(): boolean;
    /** @param {number} last */
    hasCallUpTo(last: number): boolean;
    /**
     * @param {number} timeout
     * @returns {Promise<void>}
     */
    add(timeout: number): Promise<void>;
    /**
     * Assigns calls to the request that is about to be sent, and returns whether it needs a barrier for them.
     * @param {string | undefined} hub The hub that the request names. Any other one waits for a barrier anyway.
     * @param {boolean} mayWait
     * @param {number} calls The number of calls that its token serves.
     */
    send(hub: string | undefined, mayWait: boolean, calls: number): boolean;
    /** @param {{ synced?: boolean, cannot_sync?: string, hub?: string, revision?: string }} hello The first of a response. */
    greet({ synced, cannot_sync: reason, hub, revision }: {
        synced?: boolean;
        cannot_sync?: string;
        hub?: string;
        revision?: string;
    }): void;
    /** @param {string} bookmark The map's position, once it has the state or the backlog of this connection. */
    reach(bookmark: string): void;
    /** Notes that a transaction arrives in parts. A new request would start it over. */
    awaitRest(): void;
    disconnect(): void;
    /** @param {unknown} reason */
    close(reason: unknown): void;
    #private;
}
/** The rows of a map, each with its raw and its parsed value. */
declare class Content {
    /**
     * @param {(value: Bytes) => any} parse
     * @param {boolean} isTyped
     */
    constructor(parse: (value: Bytes) => any, isTyped: boolean);
    /** @type {Map<string, HeldRow>} */
    rows: Map<string, HeldRow>;
    hasState: boolean;
    /** @type {string | undefined} The server's name for the known column types, if the map wants them. */
    typesTag: string | undefined;
    /**
     * Takes new column types. They apply with the next update.
     * @param {{ tag: string, tables: Record<string, Record<string, string>> } | undefined} types
     */
    setTypes(types: {
        tag: string;
        tables: Record<string, Record<string, string>>;
    } | undefined): void;
    /**
     * Applies an update, and returns its effect. An exception in `parse` leaves all rows as they were.
     * @param {Update} update
     */
    apply(update: Update): Replacement[];
    #private;
}
/** One version of a row. */
declare class HeldRow {
    /**
     * @param {Bytes} key
     * @param {Bytes | Row} source The value as the server has sent it, or an object whose JSON is exactly that.
     * @param {any} parsed
     */
    constructor(key: Bytes, source: Bytes | Row, parsed: any);
    /** @type {[low: number, high: number] | undefined} Computed for the first digests that contain the row. */
    hash: [low: number, high: number] | undefined;
    key: Bytes;
    parsed: any;
    /** @returns {Bytes} The value as the server has sent it. */
    get raw(): Bytes;
    /** Made on demand, because the views of tables need none. */
    get entry(): [Bytes, any];
    #private;
}
/** The change of one key. An insert has no `before`, and a delete no `after`. */
declare class Replacement {
    /**
     * @param {Bytes} key
     * @param {HeldRow | undefined} before
     * @param {HeldRow | undefined} after
     */
    constructor(key: Bytes, before: HeldRow | undefined, after: HeldRow | undefined);
    key: Bytes;
    id: string;
    before: HeldRow | undefined;
    after: HeldRow | undefined;
}
export {};
