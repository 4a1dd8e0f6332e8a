// A scripted server for the tests.

import { once } from "node:events";
import { createServer } from "node:http";
import { text } from "node:stream/consumers";
import { setImmediate } from "node:timers/promises";

import { LiveMap } from "./kvwatch.js";

export const event = (name, data, id) => `event: ${name}\n${id === undefined ? "" : `id: ${id}\n`}data: ${JSON.stringify(data)}\n\n`;
export const hello = (id, heartbeat = 60_000) => event("hello", { version: 1, heartbeat }, id);
export const put = (key, value) => ({ key, value });
export const changes = (revision, ...changes) => event("changes", { revision: `${revision}`, changes }, `e-${revision}`);
export const state = (revision, ...entries) => event("state", { entries }) + event("ready", { revision: `${revision}` }, `e-${revision}`);

export const STREAM = { "content-type": "text/event-stream" };
export const stay = (body) => (response) => response.writeHead(200, STREAM).write(body);
export const cut = (body) => (response) => response.writeHead(200, STREAM).end(body);
export const refuse = (status, body) => (response) => response.writeHead(status).end(body);
export const DENIED = '{"error":"denied","message":"no"}';

/** Answers each request with the next of `answers`, and records it. */
export async function serve(t, ...answers) {
  const requests = [];
  const server = createServer(async (request, response) => {
    const { method, url, headers } = request;
    requests.push({ method, url, headers, body: await text(request), closed: once(response, "close") });
    answers.shift()(response, requests.at(-1));
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  t.after(() => server.close().closeAllConnections());
  const afters = () => requests.map(({ url }) => new URLSearchParams(url).get("after"));
  return { url: `http://127.0.0.1:${server.address().port}`, requests, afters };
}

/** A response that the test writes to later. */
export function held(body = "") {
  let resolve;
  const opened = new Promise((done) => (resolve = done));
  const answer = (response) => {
    stay(body)(response);
    resolve(response);
  };
  return Object.assign(answer, { opened, write: async (text) => (await opened).write(text) });
}

/** Installs a document, and returns a function that hides or shows it. */
export function fakePage(t) {
  const page = (globalThis.document = Object.assign(new EventTarget(), { defaultView: new EventTarget() }));
  t.after(() => delete globalThis.document);
  return (hidden) => Object.assign(page, { hidden }).dispatchEvent(new Event("visibilitychange"));
}

/** Waits for a condition on a map. */
export async function until(store, condition) {
  let unsubscribe;
  if (!condition()) {
    await new Promise((resolve) => (unsubscribe = store.subscribe(() => condition() && resolve())));
    unsubscribe();
  }
}

export const greet = (revision, fields, id) => event("hello", { heartbeat: 600_000, revision: `${revision}`, ...fields }, id);
export const parametersOf = ({ url, body }) => Object.fromEntries(new URLSearchParams(body || url.split("?")[1]));
export const tokensOf = (requests) => requests.map(({ headers }) => headers.authorization?.replace("Bearer ", ""));

export const ROWS = Array.from({ length: 200 }, (_, nth) => put(`a/${1000 + nth}`, `[${nth}]`));
export const EMPTY = hello() + state(1);
export const FULL = hello() + state(1, ...ROWS);
export const ASK = cut(event("end", { reason: "digests" }));
export const LAST = stay(hello() + state(9));
export const synced = (revision, id) => greet(revision, { synced: true }, id);

/** Opens a map on a server with these answers. `asked` describes its requests, and `token` mocks its token function. */
export async function start(t, ...answers) {
  // This leaves no backoff.
  const backoff = t.mock.method(Math, "random", () => -1).mock;
  const { url, requests } = await serve(t, ...answers);
  const token = t.mock.fn(() => "token");
  const map = new LiveMap(url, { parse: JSON.parse, token });
  t.after(() => map.close());
  const describe = ({ _sync, _have, after }) => [_sync, _have?.length > 3 ? "digests" : _have, after].filter(Boolean).join(" ");
  return { map, requests, backoff, token: token.mock, asked: () => requests.map(parametersOf).map(describe) };
}

/** Like `start`, and waits for the first state. */
export async function open(t, ...answers) {
  const started = await start(t, ...answers);
  await started.map.ready;
  return started;
}

/** Names all runs of a request's digests. */
export function keepAll(request) {
  const runs = (Buffer.from(parametersOf(request)._have ?? "", "base64url").length - 20) / 8;
  return event("keep", { first: 0, last: runs - 1 });
}

const REAL_NOW = Date.now;

/** Replaces the delay of each later timer. */
export function retime(t, delayFor) {
  const { setTimeout } = globalThis;
  t.mock.method(globalThis, "setTimeout", (run, delay, ...rest) => setTimeout(run, delayFor(delay), ...rest));
}

/** A busy machine then does not look like a browser without a spare connection, and no timeout helps a test. */
export const stopTimers = (t) => retime(t, (delay) => (delay >= 250 ? 2 ** 30 : delay));

export function passTime(t, milliseconds) {
  const { now } = Date;
  Date.now = () => now() + milliseconds;
  t.after(() => (Date.now = REAL_NOW));
}

export async function eventually(condition) {
  while (!condition()) {
    await setImmediate();
  }
}
