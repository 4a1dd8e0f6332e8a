// Real LiveMaps for maps.py. Each line of the input calls a method of a tab, and gets one line in response.

import { subscribe } from "node:diagnostics_channel";
import { createInterface } from "node:readline";
import { setImmediate } from "node:timers/promises";

const { LiveMap } = await import(process.argv[2]);
const SYNC_TIMEOUT = 50_000;
const tabs = [];
const sockets = [];
let changedAt = 0;
subscribe("undici:client:connected", ({ socket }) => sockets.push(socket));

if (process.argv.includes("--eager")) {
  // This leaves 2 % of the delay before a retry.
  Math.random = () => -0.96;
}

// The first segment of a path names the tab, which chooses the instance as a load balancer would.
const { fetch } = globalThis;
globalThis.fetch = (url, init) => {
  const { pathname, search } = new URL(url);
  return tabs[pathname.split("/")[1]].fetch(search, init);
};

class Tab {
  /** The calls, their ends, and the rows after each change, if the tab records them. */
  entries = [];
  syncs = [];
  openSelects = 0;
  connections = new Set();
  counts = { states: 0, posts: 0 };

  constructor({ url, records, mayLogIn, ...options }) {
    Object.assign(this, { url, records, token: options.token });
    if (mayLogIn) {
      options.token = () => this.token;
    }
    this.map = new LiveMap(`http://127.0.0.1/${tabs.length}`, options);
    this.map.addEventListener("change", ({ detail }) => {
      changedAt = Date.now();
      this.counts.states += detail.type === "state";
      if (records) {
        this.record(detail.type, { rows: this.rows() });
      }
    });
  }

  fetch(search, init) {
    const connection = new AbortController();
    this.connections.add(connection);
    init.signal.addEventListener("abort", () => {
      this.connections.delete(connection);
      connection.abort();
    });
    this.counts.posts += init.method === "POST";
    return fetch(`${this.url}/v1/watch${search}`, { ...init, signal: init.signal.aborted ? init.signal : connection.signal });
  }

  record(type, details) {
    if (this.records) {
      this.entries.push({ type, ...details });
    }
  }

  logIn(token) {
    this.record("login");
    this.token = token;
  }

  move(url) {
    this.record("move");
    this.url = url;
    this.connections.forEach((connection) => connection.abort());
  }

  rows() {
    return Object.fromEntries(this.map);
  }

  get(key) {
    return this.map.get(key);
  }

  report() {
    return { status: this.map.status, error: this.map.error?.message ?? "", size: this.map.size, ...this.counts };
  }

  history() {
    return this.entries.flatMap((entry) => entry.rows ?? []);
  }

  journal() {
    return this.entries;
  }

  /** Returns the value of a key at the moment when `sync` resolves. */
  async sync(key) {
    const hadToken = Boolean(this.token);
    this.record("sync");
    await this.map.sync({ timeout: SYNC_TIMEOUT });
    this.record("synced", { hadToken });
    return this.get(key);
  }

  /** Returns the rows at the moment when `select` resolves. */
  async select(selectors) {
    await this.map.select(selectors);
    return this.rows();
  }

  /** Calls `select` once for each argument, without a pause. The journal has the results. */
  startSelects(...calls) {
    for (const selectors of calls) {
      this.record("select", { selectors });
      this.openSelects++;
      const onError = (error) => this.record("refused", { error: `${error}` });
      this.map.select(selectors).then(() => this.record("selected"), onError).finally(() => this.openSelects--);
    }
  }

  areSelectsSettled() {
    return this.openSelects === 0;
  }

  startSync(key) {
    const result = this.sync(key);
    // `finishSyncs` reports the error.
    result.catch(() => {});
    this.syncs.push(result);
  }

  /** Whether all calls of `startSync` have ended. */
  areSyncsSettled() {
    return Promise.race([Promise.allSettled(this.syncs).then(() => true), setImmediate(false)]);
  }

  finishSyncs() {
    return Promise.all(this.syncs.splice(0));
  }

  close() {
    this.map.close();
    this.entries = [];
  }
}

const browser = {
  start: (options) => tabs.push(new Tab(options)) - 1,
  async open(options) {
    const tab = this.start(options);
    await tabs[tab].map.ready;
    return tab;
  },
  changedAt: () => changedAt,
  traffic: () => sockets.reduce((sum, socket) => sum + socket.bytesRead + socket.bytesWritten, 0),
};

for await (const line of createInterface({ input: process.stdin })) {
  const [tab, method, ...parameters] = JSON.parse(line);
  try {
    console.log(JSON.stringify({ result: await (tabs[tab] ?? browser)[method](...parameters) }));
  } catch (error) {
    console.log(JSON.stringify({ error: `${error}` }));
  }
}
process.exit();
