// The types that several files share.

export {};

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
