// The state that outlasts a connection.

import { WATCH_OPTIONS, checkOptions, encodeQuery, encodeRows, endpointOf } from "./options.js";
import { StatusReporter } from "./status.js";
import { Tokens } from "./tokens.js";
/** @import { Connection } from "./connection.js" */
/** @import { Resume } from "./resume.js" */
/** @import { Options } from "./types.js" */

/**
 * @typedef {object} Session What outlasts a connection.
 * @property {URL} endpoint
 * @property {Options} options
 * @property {string} query
 * @property {string[]} rows The parameters that must be in the URL.
 * @property {number} failures
 * @property {number} timeouts The requests in a row that got no `hello` in time.
 * @property {number} crowded The successors in a row that found no spare connection or stream.
 * @property {boolean} mayWait Whether the next connection serves `sync` itself. Otherwise the map gets its stream first.
 * @property {number} roundTrip The shortest time from a request to its response, in milliseconds.
 * @property {StatusReporter} status
 * @property {Tokens} tokens
 * @property {Resume} [resume] Only a map has it.
 * @property {Connection} [successor] A request that was sent beside the running connection.
 * @property {boolean} isHandover Whether a successor has got a token, and no request has used it for a stream yet.
 * @property {number} releaseDue The time by which the server should have freed the stream that was closed for a handover.
 * @property {"clock" | "permission" | "digests" | "sync" | "pause" | "wake"} [end] Why the last connection has ended, if as planned.
 * @property {string} [after]
 * @property {string} [keys] The keys that the server has chosen.
 * @property {string} [missed] The reason of a reset that is still to be reported.
 * @property {boolean} [hasWorked]
 */

/** @type {(url: string | URL, options: Options, resume: Resume | undefined) => Session} */
export function startSession(url, options, resume) {
  const endpoint = endpointOf(url);
  checkOptions(options, WATCH_OPTIONS);
  return {
    endpoint,
    options,
    query: encodeQuery(options),
    rows: encodeRows(options),
    failures: 0,
    timeouts: 0,
    crowded: 0,
    isHandover: false,
    releaseDue: 0,
    mayWait: true,
    roundTrip: Infinity,
    status: new StatusReporter(options),
    tokens: new Tokens(options, resume?.syncs),
    resume,
    after: options.after,
  };
}
