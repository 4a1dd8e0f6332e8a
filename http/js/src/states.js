// The tables that decide how each request is sent.
//
// Terms:
// - A *connection* is one request and the stream of its response. A map follows one connection at a time.
// - The *state* names the reason why the last connection ended. It is neither the map's `status` nor the server's state of the rows.
// - The *task* names what the page is waiting for when the next request goes out.
// - A *token kind* is a rule for getting that request's token. `tokens.js` defines the terms for tokens.
// - A *selection* is the set of selectors that the options or a call of `select` have given.
// - The *barrier* is the server's wait until it has every transaction that was committed before a request. `sync` asks for it.
// - A *successor* is the request of `sync`. It waits for the barrier beside the running connection, and then takes over.
// - *Digests* are hashes of the map's rows. With them, the server sends only the rows that differ.
//
// The state and the task choose a cell of `TOKENS`, written here as state/task. An ordinary map passes through these cells:
// 1. Load. The map starts in pause/watch, which is "new". It calls the token function, and loads its rows.
// 2. Sync. The page calls `sync`. The successor does not use the table: it takes the last token if the map asked for that token after
//    the call, and otherwise waits for a new one. When it takes over, the old connection ends in the state "sync". If the server has no
//    spare stream for it, sync/handover follows, which is "last": the map sends the successor's token again.
// 3. Select. The page calls `select`, which closes the connection. select/select is "optional": the map asks for a token with the
//    latest claims, but loads the new rows with the old token if the function fails.
// 4. Expiry. The server ends the stream when the token expires. permission/watch is "renewed": the map waits for a new token.
// 5. Outage. The stream breaks. After a backoff, failed/watch is "new". While the server is unreachable, each request ends in
//    "crowded", because a proxy at its limit also drops connections. crowded/watch is "new" too, so each retry asks for a token.

/**
 * A request has the first task that applies:
 * - "select": the page has called `select`, and the map has not asked for a token since.
 * - "load": the map has the token for the new selection, but still shows the old rows.
 * - "revert": the server has refused the new selection, and the map returns to the old one.
 * - "handover": `sync` waits, and the request is a successor, or replaces a successor that could not take over.
 * - "sync": `sync` waits, and the request has no successor to replace.
 * - "watch": no call waits, and the map only needs a stream.
 * @typedef {"watch" | "sync" | "handover" | "select" | "load" | "revert"} Task
 */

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
 * @typedef {"new" | "renewed" | "quick" | "optional" | "refreshed" | "last" | "usable" | "selected" | "stream" | "probe"} TokenKind
 */

// A number marks a cell that cannot occur, and names the reason:
// 1. Only the state "revert" starts the task "revert", and only "crowded" and "digests" carry a task over.
// 2. A handover needs a successor that outlasts the connection. A pause and a new selection drop the successor. The other four states
//    follow a request that never caught up, and only a connection that has caught up gets a successor.
// 3. These states occur only while the map shows the old rows, so the task "select" or "load" comes first.
// 4. The state starts the task "revert", which comes first.
//
// Marked cells keep a sensible value, so that a mistake in these reasons breaks no page. `Session` also reads the column `watch` for
// every task, to see whether a state renews the token.

/** @type {Record<State, Record<Task, TokenKind>>} */
export const TOKENS = {
  pause:      { select: "new",       load: "new",       revert: "new"/*1*/,       handover: "last"/*2*/, sync: "new",            watch: "new" },
  failed:     { select: "new",       load: "new",       revert: "new"/*1*/,       handover: "last",      sync: "new",            watch: "new" },
  crowded:    { select: "optional",  load: "selected",  revert: "stream",         handover: "last",      sync: "new",            watch: "new" },
  permission: { select: "renewed",   load: "renewed",   revert: "renewed"/*1*/,   handover: "last",      sync: "renewed",        watch: "renewed" },
  outdated:   { select: "renewed",   load: "renewed",   revert: "renewed"/*1*/,   handover: "last"/*2*/, sync: "renewed",        watch: "renewed" },
  unproven:   { select: "probe",     load: "probe",     revert: "probe"/*1*/,     handover: "last"/*2*/, sync: "probe"/*3*/,     watch: "probe"/*3*/ },
  refresh:    { select: "refreshed", load: "refreshed", revert: "refreshed"/*1*/, handover: "last"/*2*/, sync: "refreshed"/*3*/, watch: "refreshed"/*3*/ },
  wake:       { select: "optional",  load: "quick",     revert: "quick"/*1*/,     handover: "last",      sync: "quick",          watch: "quick" },
  clock:      { select: "optional",  load: "quick",     revert: "quick"/*1*/,     handover: "last",      sync: "quick",          watch: "quick" },
  digests:    { select: "optional",  load: "selected",  revert: "stream",         handover: "last",      sync: "usable",         watch: "quick" },
  sync:       { select: "optional",  load: "quick",     revert: "quick"/*1*/,     handover: "last",      sync: "quick",          watch: "quick" },
  select:     { select: "optional",  load: "selected",  revert: "selected"/*1*/,  handover: "last"/*2*/, sync: "selected",       watch: "selected" },
  revert:     { select: "optional",  load: "stream",    revert: "stream",         handover: "last"/*2*/, sync: "stream"/*4*/,    watch: "stream"/*4*/ },
  login:      { select: "optional",  load: "usable",    revert: "usable"/*1*/,    handover: "last",      sync: "usable",         watch: "usable" },
};

/** @type {TokenKind[]} A token of these kinds may have expired unnoticed, so status 401 is no failure yet. */
export const MAY_BE_OUTDATED = ["optional", "refreshed", "last", "selected", "stream", "probe"];

/**
 * The rest of each state's effect on the next request:
 * - `backoff`: whether the request waits first. "idle" waits unless `sync` has a new call. "repeated" waits only if the last request
 *   had digests already.
 * - `barrier`: whether the request may ask for the barrier of `sync`. Otherwise the map gets its stream first, and a successor asks.
 * - `task`: the task that the state starts. "unchanged" continues a handover or a revert whose request has only failed to load the rows.
 * - `grace`: the tasks for which the map has just closed a stream. The server may still count it, so a limit is no failure at first.
 * - `room`: whether the map "remembers" that its successors have found no spare stream.
 */
export const STATES = /** @type {const} */ ({
  /** There was no connection yet, or the page was hidden. */
  pause:      { backoff: "never",    barrier: "yes",       task: "watch",     grace: "handover", room: "forgets" },
  /** A stream has broken or timed out, or the server has sent an error that a retry may fix. */
  failed:     { backoff: "always",   barrier: "no",        task: "watch",     grace: "none",     room: "forgets" },
  /** The request may have met a limit on streams. `findsNoRoom` also counts an unreachable server, and a token function that throws. */
  crowded:    { backoff: "always",   barrier: "unchanged", task: "unchanged", grace: "none",     room: "remembers" },
  /** The token has expired, or the grant has changed. */
  permission: { backoff: "idle",     barrier: "no",        task: "watch",     grace: "handover", room: "forgets" },
  /** The token of a handover or of `select` has expired, and no other one may work. */
  outdated:   { backoff: "idle",     barrier: "unchanged", task: "watch",     grace: "handover", room: "remembers" },
  /** A new token of `select` has got status 401. This request only tests the old token: if that has expired too, no revert can work. */
  unproven:   { backoff: "never",    barrier: "no",        task: "watch",     grace: "all",      room: "remembers" },
  /** The old token has not expired, or the stream was a visitor's. The new token gets one refresh. */
  refresh:    { backoff: "never",    barrier: "no",        task: "watch",     grace: "all",      room: "forgets" },
  /** The connection has stayed silent after a suspend. */
  wake:       { backoff: "never",    barrier: "no",        task: "watch",     grace: "handover", room: "forgets" },
  /** The clock of the proofs must be set again. */
  clock:      { backoff: "idle",     barrier: "no",        task: "watch",     grace: "handover", room: "forgets" },
  /** The server asks for the digests of the rows, or has refused them. */
  digests:    { backoff: "repeated", barrier: "unchanged", task: "unchanged", grace: "handover", room: "remembers" },
  /** A successor needs the place of the connection. */
  sync:       { backoff: "never",    barrier: "yes",       task: "watch",     grace: "handover", room: "remembers" },
  /** The page has called `select`, or its token has come late. */
  select:     { backoff: "never",    barrier: "no",        task: "watch",     grace: "all",      room: "forgets" },
  /** The server has refused the new selectors, or their token. */
  revert:     { backoff: "never",    barrier: "no",        task: "revert",    grace: "all",      room: "forgets" },
  /** A visitor has got a token. */
  login:      { backoff: "never",    barrier: "no",        task: "watch",     grace: "all",      room: "forgets" },
});

/** @typedef {keyof typeof STATES} State */
