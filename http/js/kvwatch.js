// A client of a kvwatch server, for browsers and Node 20 or newer. It has no dependencies.
//
//   import { LiveMap, parseRow } from "./kvwatch.js";
//   const settings = new LiveMap("http://127.0.0.1:8080", { prefix: "settings/", parse: parseRow });
//   settings.addEventListener("change", () => console.log(settings.get("settings/theme")));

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

/** @typedef {"connecting" | "live" | "paused"} Status */

/**
 * @typedef {object} Options Selectors form a union. Without one, the watch has every permitted key.
 * @property {Bytes | Bytes[]} [key]
 * @property {Bytes | Bytes[]} [prefix]
 * @property {{ from: Bytes, to?: Bytes }} [range] From a key up to, but not including, another.
 * @property {boolean} [state] Begin with the current keys, and send them again after missed changes.
 * @property {string} [after] The bookmark of an earlier watch with the same selectors.
 * @property {boolean} [prev] Add previous values.
 * @property {string | (() => string | Promise<string>)} [token] A bearer token. A function is called for each connection.
 * @property {RequestCredentials} [credentials] As in `fetch`: "include" sends cookies to another origin.
 * @property {boolean} [background] Stay connected while the page is hidden.
 * @property {AbortSignal} [signal] Ends the watch without an error.
 * @property {(status: Status, error?: unknown) => void} [onStatus] The error is why the last connection ended.
 */

/** @typedef {{ name: string, id: string | undefined, data: string }} Message */

// In milliseconds.
const HELLO_TIMEOUT = 10_000;
const FIRST_RETRY = 250;
const LONGEST_RETRY = 10_000;
/** Proxies refuse long URLs, so longer parameters go into the body. */
const LONGEST_QUERY = 2000;

/** The server has refused a watch. */
export class RefusedError extends Error {
  /**
   * @param {string} message
   * @param {number} status The status of the response.
   * @param {string} [code] The server's name for the error, such as "forbidden".
   */
  constructor(message, status, code) {
    super(message);
    this.name = "RefusedError";
    this.status = status;
    this.code = code;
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
 * @throws {RefusedError} If a retry cannot help.
 */
export async function* watch(url, options = {}) {
  const { signal, onStatus } = options;
  const endpoint = new URL(url, globalThis.location?.href);
  if (!/^https?:$/.test(endpoint.protocol) || endpoint.username || endpoint.password) {
    throw new TypeError("the URL must start with http:// or https://, and have no login: use the option `token`");
  }
  endpoint.pathname = endpoint.pathname.replace(/\/?$/, "/v1/watch");
  const page = options.background ? undefined : globalThis.document;
  /** @type {Session} */
  const session = { after: options.after, query: encodeQuery(options), failures: 0, wasDenied: false };
  for (;;) {
    if (page?.hidden && !signal?.aborted) {
      onStatus?.("paused");
      await waitFor(signal, page, "visibilitychange");
      continue;
    }
    if (signal?.aborted) {
      return;
    }
    const connection = new AbortController();
    const close = () => connection.abort();
    signal?.addEventListener("abort", close);
    page?.addEventListener("visibilitychange", close);
    try {
      yield* follow(endpoint, options, session, connection);
    } catch (error) {
      if (signal?.aborted || page?.hidden) {
        continue;
      }
      if (error instanceof RefusedError && !canRetry(error, options, session)) {
        throw error;
      }
      onStatus?.("connecting", error);
    } finally {
      signal?.removeEventListener("abort", close);
      page?.removeEventListener("visibilitychange", close);
      close();
    }
    // The random part keeps the clients of a restarted server from returning at the same moment.
    const delay = Math.min(FIRST_RETRY * 2 ** session.failures++, LONGEST_RETRY) * (0.5 + Math.random() / 2);
    await waitFor(signal, page?.defaultView, "online", delay);
  }
}

/**
 * `keys` are those that the server has chosen, and `missed` is the reason of a reset that is still to be reported.
 * @typedef {{ after?: string, keys?: string, missed?: string, query: string, failures: number, wasDenied: boolean }} Session
 */

/** @type {(error: RefusedError, options: Options, session: Session) => boolean} */
function canRetry({ status }, options, session) {
  if (status === 401 && typeof options.token === "function" && !session.wasDenied) {
    // The token may have expired on its way.
    session.wasDenied = true;
    return true;
  }
  return status >= 500 || status === 408 || status === 429;
}

/**
 * Yields the updates of one connection, and throws when it ends. Unfinished states and transactions end with it.
 * @param {URL} endpoint
 * @param {Options} options
 * @param {Session} session
 * @param {AbortController} connection
 * @returns {AsyncGenerator<Update, void, void>}
 */
async function* follow(endpoint, options, session, connection) {
  let [patience, silence] = [HELLO_TIMEOUT, "the server sends nothing: does a proxy buffer the response?"];
  /** @type {<T>(promise: Promise<T>) => Promise<T>} */
  const inTime = (promise) => {
    const timer = setTimeout(() => connection.abort(new Error(silence)), patience);
    return promise.finally(() => clearTimeout(timer));
  };
  // A token may take as long as a user's login, so only the end of the connection stops the wait.
  const closed = waitFor(connection.signal, null, "").then(() => undefined);
  const token = typeof options.token === "function" ? await Promise.race([options.token(), closed]) : options.token;
  const reader = await inTime(request(endpoint, { ...options, token, signal: connection.signal }, session));
  const assemble = assembler(session, options.state === true);
  for await (const message of messages(() => inTime(reader.read()))) {
    connection.signal.throwIfAborted();
    if (message.name === "hello") {
      const { heartbeat, keys = session.keys } = JSON.parse(message.data);
      [patience, silence] = [2 * heartbeat, "the server has missed two heartbeats"];
      session.wasDenied = false;
      if (keys !== (session.keys ??= keys)) {
        // A bookmark is valid only for the keys that it came with.
        Object.assign(session, { keys, after: undefined, missed: "other_keys" });
        throw new Error("the server permits other keys now");
      }
      options.onStatus?.("live");
    } else if (message.name === "end") {
      throw new Error(`the server has ended the stream: ${JSON.parse(message.data).reason}`);
    }
    const update = assemble(message);
    if (update) {
      // A server that fails after each hello must not be hammered.
      session.failures = message.name === "hello" ? Math.min(session.failures, 2) : 0;
      [session.after, session.missed] = [update.bookmark, undefined];
      yield update;
    }
  }
  throw new Error("the connection was closed");
}

/**
 * @param {URL} endpoint
 * @param {Omit<Options, "token"> & { token?: string }} options
 * @param {Session} session
 */
async function request(endpoint, { token, credentials, signal }, { query, after }) {
  const url = new URL(endpoint);
  const parameters = after ? `${query}&after=${escape(after)}` : query;
  /** @type {Record<string, string>} */
  const headers = token ? { authorization: `Bearer ${token}` } : {};
  /** @type {RequestInit} */
  const init = { headers, credentials, signal, cache: "no-store" };
  if (parameters.length > LONGEST_QUERY) {
    headers["content-type"] = "application/x-www-form-urlencoded";
    Object.assign(init, { method: "POST", body: parameters });
  } else {
    url.search = parameters;
  }
  const response = await fetch(url, init);
  if (response.ok && response.body && response.headers.get("content-type")?.startsWith("text/event-stream")) {
    return response.body.getReader();
  }
  const refusal = await response.json().catch(() => undefined);
  const question = response.status >= 500 ? "does the server behind the proxy run?" : "is it a kvwatch server?";
  const fallback = `${endpoint.href} answers with status ${response.status} and no stream: ${question}`;
  throw new RefusedError(refusal?.message ?? fallback, response.status, refusal?.error);
}

/** @param {Options} options */
function encodeQuery({ key, prefix, range, state, prev }) {
  /** @type {(name: string, values: Bytes | Bytes[] | undefined) => string[]} */
  const encode = (name, values = []) => [values].flat().map((value) => `${name}=${escape(value)}`);
  const selectors = [encode("key", key), encode("prefix", prefix), encode("from", range?.from), encode("to", range?.to)].flat();
  if (selectors.length === 0 && (key || prefix)) {
    throw new RangeError("an empty list selects no key: leave the selectors out to watch every key");
  }
  return [...selectors, `state=${state === true}`, `prev=${prev === true}`].join("&");
}

/** @param {Bytes} bytes */
function escape(bytes) {
  const escapeByte = (/** @type {number} */ byte) => `%${byte.toString(16).padStart(2, "0")}`;
  return typeof bytes === "string" ? encodeURIComponent(bytes) : Array.from(bytes, escapeByte).join("");
}

/**
 * Parses server-sent events.
 * @param {() => Promise<ReadableStreamReadResult<Uint8Array>>} read
 * @returns {AsyncGenerator<Message, void, void>}
 */
async function* messages(read) {
  const decoder = new TextDecoder();
  let [fields, rest] = [new Map(), ""];
  for (let chunk = await read(); !chunk.done; chunk = await read()) {
    // Only new text is searched, so a long line takes linear time.
    const lines = decoder.decode(chunk.value, { stream: true }).split("\n");
    lines[0] = rest + lines[0];
    rest = lines.pop() ?? "";
    for (const line of lines) {
      const [, name, value] = /^([^:\r]*):? ?(.*?)\r?$/s.exec(line) ?? [];
      if (name || value) {
        fields.set(name, value);
      } else if (fields.has("data") && !line.startsWith(":")) {
        yield { name: fields.get("event"), id: fields.get("id"), data: fields.get("data") };
        fields = new Map();
      }
    }
  }
}

/**
 * Returns a function that joins messages to updates.
 *
 * A reset waits for the bookmark that follows it. A consumer that reloads its data then misses nothing, even if the
 * connection ends in between.
 * @param {Session} session
 * @param {boolean} hasState
 * @returns {(message: Message) => Update | undefined}
 */
function assembler(session, hasState) {
  /** @type {any[]} */
  let parts = [];
  let reason = session.missed;
  const take = () => parts.splice(0).flat().map(decodeChange);
  return ({ name, id: bookmark, data }) => {
    switch (name) {
      case "reset":
        [parts, reason] = [[], JSON.parse(data).reason];
        return undefined;
      case "state":
        parts.push(JSON.parse(data).entries);
        return undefined;
      case "ready":
        reason = undefined;
        return bookmark ? { type: "state", bookmark, revision: JSON.parse(data).revision, entries: take() } : undefined;
      case "changes": {
        const { revision, changes } = JSON.parse(data);
        parts.push(changes);
        return bookmark ? { type: "changes", bookmark, revision, changes: take() } : undefined;
      }
      case "lagged": {
        // A lag without an id heals: the next transaction has the net effect, which is enough for a state.
        const at = hasState ? undefined : (bookmark ?? session.after);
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

/** @param {string} text */
const fromBase64 = (text) => Uint8Array.from(atob(text), (byte) => byte.charCodeAt(0));

/**
 * Waits for the signal, an event or the delay, whichever comes first.
 * @param {AbortSignal | undefined} signal
 * @param {EventTarget | null | undefined} target
 * @param {string} event
 * @param {number} [delay]
 * @returns {Promise<void>}
 */
function waitFor(signal, target, event, delay) {
  return new Promise((resolve) => {
    const timer = delay === undefined ? undefined : setTimeout(done, delay);
    function done() {
      clearTimeout(timer);
      signal?.removeEventListener("abort", done);
      target?.removeEventListener(event, done);
      resolve();
    }
    signal?.addEventListener("abort", done);
    target?.addEventListener(event, done);
    if (signal?.aborted) {
      done();
    }
  });
}

/** A string or a number of JSON. */
const TOKEN = /"[^"\\]*(?:\\.[^"\\]*)*"|-?\d[\d.eE+-]*/g;

/**
 * Parses a row of SQLite without loss. Integers beyond 2^53 become a `bigint`, and blobs a `Uint8Array`.
 * @param {Bytes} value
 * @returns {Record<string, null | number | bigint | Bytes>}
 */
export function parseRow(value) {
  const text = typeof value === "string" ? value : new TextDecoder("utf-8", { fatal: true }).decode(value);
  const isLarge = (/** @type {string} */ token) => /^-?\d+$/.test(token) && !Number.isSafeInteger(Number(token));
  const row = JSON.parse(text.replace(TOKEN, (token) => (isLarge(token) ? `{"integer":"${token}"}` : token)));
  /** @param {any} cell */
  const parse = (cell) => {
    if (cell === null || typeof cell !== "object") {
      return cell;
    }
    if ("integer" in cell) {
      return BigInt(cell.integer);
    }
    return "real" in cell ? Number(cell.real.replace("inf", "Infinity")) : fromBase64(cell.blob ?? cell.text);
  };
  return Object.fromEntries(Object.entries(row).map(([column, cell]) => [column, parse(cell)]));
}

/**
 * Names a key in a `Map`, which would compare arrays by identity. No text starts with a lone surrogate.
 * @param {Bytes} key
 */
function identify(key) {
  try {
    return typeof key === "string" ? key : new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(key);
  } catch {
    return `\udc00${escape(key)}`;
  }
}

/**
 * A copy of some keys that stays current. It always shows a state between two transactions, and keeps the last one
 * while the server is unreachable. Keys are not sorted.
 *
 * It fires `change` after each state and transaction, with the {@link Update} as `detail`, and `status` when
 * {@link LiveMap.status} changes.
 *
 * @template [T=Bytes]
 */
export class LiveMap extends EventTarget {
  /** @type {Map<string, [Bytes, T]>} */
  #entries = new Map();
  #closer = new AbortController();
  /** @type {Status | "closed"} "closed" is final: after `close`, a refusal, or an exception in `parse`. */
  status = "connecting";
  /** @type {unknown} Why the map is not live, if something has failed. */
  error;
  /** @type {string | undefined} The position of the content. */
  bookmark;

  /**
   * @param {string | URL} url Where the server is mounted, without `/v1/watch`.
   * @param {Omit<Options, "state" | "after" | "signal" | "onStatus"> & { parse?: (value: Bytes) => T }} [options]
   */
  constructor(url, { parse = (value) => /** @type {T} */ (value), ...options } = {}) {
    super();
    /** @type {Promise<void>} Resolves after the first state. Rejects if the map is closed before. */
    this.ready = new Promise((resolve, reject) => {
      this.addEventListener("change", () => resolve(), { once: true });
      this.#follow(url, options, parse).then(() => reject(this.error ?? new Error("the map was closed")));
    });
    // Listeners of `status` need not wait for it.
    this.ready.catch(() => {});
  }

  /**
   * @param {string | URL} url
   * @param {Options} options
   * @param {(value: Bytes) => T} parse
   */
  async #follow(url, options, parse) {
    const [signal, onStatus] = [this.#closer.signal, this.#setStatus.bind(this)];
    // The caller can add its listeners first.
    await Promise.resolve();
    try {
      for await (const update of watch(url, { ...options, state: true, after: undefined, signal, onStatus })) {
        this.#apply(update, parse);
      }
    } catch (error) {
      this.#setStatus("closed", error);
    }
  }

  /**
   * @param {Update} update
   * @param {(value: Bytes) => T} parse
   */
  #apply(update, parse) {
    if (update.type !== "state" && update.type !== "changes") {
      this.bookmark = update.bookmark;
      return;
    }
    const changes = update.type === "state" ? update.entries : update.changes;
    // An exception must leave no half of a transaction.
    const parsed = changes.map(({ value }) => (value === null ? null : parse(value)));
    if (update.type === "state") {
      this.#entries = new Map();
    }
    changes.forEach(({ key, value }, nth) => {
      if (value === null) {
        this.#entries.delete(identify(key));
      } else {
        this.#entries.set(identify(key), [key, /** @type {T} */ (parsed[nth])]);
      }
    });
    this.bookmark = update.bookmark;
    this.dispatchEvent(new CustomEvent("change", { detail: update }));
  }

  /**
   * @param {Status | "closed"} status
   * @param {unknown} [error]
   */
  #setStatus(status, error) {
    if (this.status !== "closed" && (this.status !== status || this.error !== error)) {
      [this.status, this.error] = [status, error];
      this.dispatchEvent(new Event("status"));
    }
  }

  get size() {
    return this.#entries.size;
  }

  /** @param {Bytes} key */
  get(key) {
    return this.#entries.get(identify(key))?.[1];
  }

  /** @param {Bytes} key */
  has(key) {
    return this.#entries.has(identify(key));
  }

  /** @returns {IterableIterator<[Bytes, T]>} */
  [Symbol.iterator]() {
    return this.#entries.values();
  }

  /** Disconnects. The content stays. */
  close() {
    this.#closer.abort();
    this.#setStatus("closed");
  }
}
