// The request of a watch, and its refusals.

/** @import { Options, Token } from "./types.js" */

/** Proxies refuse long URLs, so longer parameters go into the body. */
const LONGEST_QUERY = 2000;
/** A longer token may not fit into the 8 KiB that nginx allows for a header. */
const LONGEST_TOKEN = 8000;

/** The status of each refusal of a kvwatch server. "denied" has any. */
const REFUSALS = new Map(
  Object.entries({ bad_request: 400, no_state: 400, not_followed: 400, forbidden: 403, host: 403, origin: 403, too_large: 413, busy: 503 }),
);

/** The server, or a proxy in front of it, has refused a watch. */
export class RefusedError extends Error {
  /**
   * @param {string} message
   * @param {number} status The status of the response.
   * @param {string} [code] The server's name for the error, such as "forbidden". A proxy's refusal has none.
   */
  constructor(message, status, code) {
    super(message);
    this.name = "RefusedError";
    this.status = status;
    this.code = code;
  }
}

/**
 * @param {URL} endpoint
 * @param {Omit<Options, "token"> & { token: Token }} options
 * @param {{ inUrl: string[], parameters: string, isSecret?: boolean }} query Secret parameters stay out of the URL.
 */
export async function request(endpoint, { token, credentials, signal }, { inUrl, parameters, isSecret }) {
  const url = new URL(endpoint);
  const headers = headersWith(token);
  /** @type {RequestInit} */
  const init = { headers, credentials, signal, cache: "no-store" };
  if (isSecret || parameters.length > LONGEST_QUERY) {
    if (!globalThis.location || globalThis.location.origin === url.origin) {
      // Behind a proxy that replaces `Host`, this and a valid token tell the server that the page is its own.
      headers.set("kvwatch-module", "1");
    }
    headers.set("content-type", "application/x-www-form-urlencoded");
    Object.assign(init, { method: "POST", body: parameters });
    url.search = inUrl.join("&");
  } else {
    url.search = [...inUrl, parameters].join("&");
  }
  const response = await fetch(url, init).catch((error) => {
    // The error of `fetch` may contain the URL. A browser also ends up here if a proxy of another origin refuses.
    const cause = error.cause?.code ?? "fetch failed";
    throw signal?.aborted ? signal.reason : new TypeError(`the server is unreachable (${cause})${sizeHint(token)}`);
  });
  if (response.ok && response.body && /^text\/event-stream[ \t]*([;,]|$)/i.test(response.headers.get("content-type") ?? "")) {
    return response.body.getReader();
  }
  throw await refusalOf(response, token);
}

/** @param {Token} token */
function sizeHint(token) {
  const remedy = "proxies often allow 8 KiB: shorten its claims, or raise the limit";
  return token && token.length > LONGEST_TOKEN ? `: the token has ${token.length} bytes, and ${remedy}` : "";
}

/** @param {Token} token */
function headersWith(token) {
  try {
    return new Headers(token ? { authorization: `Bearer ${token}` } : {});
  } catch {
    // The original error contains the token.
    throw new TypeError("the token must be one line of printable text");
  }
}

/**
 * Only the server's own explanation is passed on, because those of proxies often repeat the URL.
 * @param {Response} response
 * @param {Token} token
 */
async function refusalOf(response, token) {
  const { status } = response;
  const { error, message } = (response.ok ? undefined : await response.json().catch(() => undefined)) ?? {};
  if (typeof message === "string" && (error === "denied" || REFUSALS.get(error) === status)) {
    return new RefusedError(message.includes("v1/watch") ? error : message, status, error);
  }
  if (status === 414) {
    return new RefusedError("a proxy refuses the URL as too long: shorten the list in `where`, or raise its limit", status);
  }
  const question = status >= 500 ? "is the server still starting, or down behind a proxy?" : "is it a kvwatch server?";
  const hint = [400, 413, 431, 494].includes(status) ? sizeHint(token) : "";
  return new RefusedError(`the response has status ${status} and no stream${hint || `: ${question}`}`, status);
}
