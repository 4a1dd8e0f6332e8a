// How each request is sent.
//
// The end of a connection leads to the *state* of the same name. What the page waits for is the next request's *task*.
// The two choose its token in `TOKENS`, and `STATES` has the rest. The only other request is the successor of `sync`, which
// always waits for a token from after the call.

/**
 * - "select": the first request after a call of `select`.
 * - "load": a later one, while the map still shows the old selection.
 * - "handover": a successor that replaces its connection, and the requests that carry on for it while `sync` waits.
 * - "sync": any other request while `sync` waits.
 * - "watch": none of these.
 * @typedef {"watch" | "sync" | "handover" | "select" | "load"} Task
 */

/**
 * These call the token function:
 * - "new" waits for it, and fails if it throws.
 * - "renewed" takes the "usable" token if it throws.
 * - "quick" does so too if it is overdue.
 * - "optional" takes the "usable" token if it is overdue, and the "stream" token if it throws or returns nothing.
 *
 * These are kept, so that a call of `sync` or `select` waits for the function only once:
 * - "last" is its last result. With an earlier one, a handover would not serve `sync`, and start over at once.
 * - "usable" is that too, or the last accepted token if that result is refused or missing.
 * - "same" is the token of the last request.
 * - "stream" is the token of the last request that got a stream.
 * @typedef {"new" | "renewed" | "quick" | "optional" | "last" | "usable" | "same" | "stream"} TokenKind
 */

/** @type {Record<State, Record<Task, TokenKind>>} */
export const TOKENS = {
  pause:      { watch: "new",      sync: "new",      handover: "last", select: "new",      load: "new" },
  failed:     { watch: "new",      sync: "new",      handover: "last", select: "new",      load: "new" },
  crowded:    { watch: "new",      sync: "new",      handover: "last", select: "optional", load: "same" },
  permission: { watch: "renewed",  sync: "renewed",  handover: "last", select: "renewed",  load: "renewed" },
  outdated:   { watch: "renewed",  sync: "renewed",  handover: "last", select: "renewed",  load: "renewed" },
  wake:       { watch: "quick",    sync: "quick",    handover: "last", select: "optional", load: "quick" },
  clock:      { watch: "quick",    sync: "quick",    handover: "last", select: "optional", load: "quick" },
  digests:    { watch: "quick",    sync: "usable",   handover: "last", select: "optional", load: "same" },
  sync:       { watch: "quick",    sync: "quick",    handover: "last", select: "optional", load: "quick" },
  select:     { watch: "optional", sync: "optional", handover: "last", select: "optional", load: "optional" },
  revert:     { watch: "stream",   sync: "stream",   handover: "last", select: "optional", load: "stream" },
  login:      { watch: "usable",   sync: "usable",   handover: "last", select: "optional", load: "usable" },
};

/** @type {TokenKind[]} These may have expired unnoticed, so status 401 leads to "outdated", and is no failure. */
export const MAY_BE_OUTDATED = ["optional", "last", "same", "stream"];

/**
 * - `backoff`: "idle" skips it for a new call of `sync`. "repeated" needs it only if the request had digests already.
 * - `barrier`: whether the request serves `sync` itself. Otherwise the map gets its stream first.
 * - `handover`: it "continues" if the last request has not tried its barrier yet.
 * - `grace`: for which tasks the map has just closed a stream. The server may still count it, so a limit is no failure at first.
 * - `room`: whether the map "remembers" that its successors have found no spare stream.
 */
export const STATES = /** @type {const} */ ({
  /** There was no connection yet, or the page was hidden. */
  pause:      { backoff: "never",    barrier: "yes",       handover: "ends",      grace: "handover", room: "forgets" },
  /** The network, the server or the token function has failed. */
  failed:     { backoff: "always",   barrier: "no",        handover: "ends",      grace: "none",     room: "forgets" },
  /** A limit on streams has refused the request. */
  crowded:    { backoff: "always",   barrier: "unchanged", handover: "continues", grace: "none",     room: "remembers" },
  /** The token has expired, or the grant has changed. */
  permission: { backoff: "idle",     barrier: "no",        handover: "ends",      grace: "handover", room: "forgets" },
  /** The token of a handover or of `select` has expired. */
  outdated:   { backoff: "idle",     barrier: "unchanged", handover: "ends",      grace: "handover", room: "remembers" },
  /** The connection has stayed silent after a suspend. */
  wake:       { backoff: "never",    barrier: "no",        handover: "ends",      grace: "handover", room: "forgets" },
  /** The clock of the proofs must be set again. */
  clock:      { backoff: "idle",     barrier: "no",        handover: "ends",      grace: "handover", room: "forgets" },
  /** The server asks for the digests of the rows, or has refused them. */
  digests:    { backoff: "repeated", barrier: "unchanged", handover: "continues", grace: "handover", room: "remembers" },
  /** A successor needs the place of the connection. */
  sync:       { backoff: "never",    barrier: "yes",       handover: "ends",      grace: "handover", room: "remembers" },
  /** The page has called `select`. */
  select:     { backoff: "never",    barrier: "no",        handover: "ends",      grace: "all",      room: "forgets" },
  /** The server has refused the new selectors, or their token. */
  revert:     { backoff: "never",    barrier: "no",        handover: "ends",      grace: "all",      room: "forgets" },
  /** A visitor has got a token. */
  login:      { backoff: "never",    barrier: "no",        handover: "ends",      grace: "all",      room: "forgets" },
});

/** @typedef {keyof typeof STATES} State */
