// Reads server-sent events. `EventSource` hides the bytes of an unfinished event, so it cannot tell a slow link from a dead one.

// After this time without a byte, the connection counts as dead, in milliseconds. The server sends comments while it is busy.
const SILENCE = 10_000;
// How much the server's clock may fall behind between two reports, in milliseconds.
const DRIFT = 0.2;

/**
 * `delay` is how much longer a report was on its way than the quickest part of its stream, in milliseconds.
 * @typedef {{ name: string, id: string | undefined, data: any, delay: number }} Message
 */

/**
 * Yields the events of one request to `events`, until the server ends the response or `signal` aborts it.
 * Throws if the connection fails: a `TimeoutError` if it is silent, and a `NotAllowedError` if the login is refused.
 * @param {Record<string, string>} query
 * @param {string} lastId The id after which to resume, or empty.
 * @param {AbortSignal} signal
 * @returns {AsyncGenerator<Message>}
 */
export async function* events(query, lastId, signal) {
  const request = new AbortController();
  /** @type {<T>(step: Promise<T>) => Promise<T>} */
  const inTime = (step) => {
    const timer = setTimeout(() => request.abort(new DOMException("the server is silent", "TimeoutError")), SILENCE);
    return step.finally(() => clearTimeout(timer));
  };
  const abort = () => request.abort();
  signal.addEventListener("abort", abort);
  try {
    // A relative URL would inherit a login in the page's address, which `fetch` refuses.
    const url = new URL(`events?${new URLSearchParams(query)}`, location.origin + location.pathname);
    const headers = new Headers({ accept: "text/event-stream" });
    if (lastId) {
      headers.set("last-event-id", lastId);
    }
    const response = await inTime(fetch(url, { headers, signal: request.signal }));
    if (response.status === 401) {
      throw new DOMException("the login was refused: load the page again", "NotAllowedError");
    }
    if (!response.ok || !response.body) {
      throw new Error(`status ${response.status}`);
    }
    const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
    let unread = "";
    // The start of the stream on this clock. No backlog can delay the headers, unlike the first report.
    let began = performance.now();
    for (let chunk = await inTime(reader.read()); !chunk.done; chunk = await inTime(reader.read())) {
      const blocks = (unread + chunk.value).split("\n\n");
      unread = blocks.pop() ?? "";
      for (const block of blocks) {
        signal.throwIfAborted();
        const [name, id, json] = ["event", "id", "data"].map((name) => field(block, name));
        if (!name || !json) {
          continue;
        }
        const data = JSON.parse(json);
        let delay = 0;
        if (name === "report") {
          const offset = performance.now() - data.elapsed * 1000;
          began = Math.min(began + DRIFT, offset);
          delay = offset - began;
        }
        yield { name, id, data, delay };
      }
    }
  } finally {
    signal.removeEventListener("abort", abort);
    abort();
  }
}

/** @type {(block: string, name: string) => string | undefined} */
const field = (block, name) => block.split("\n").find((line) => line.startsWith(`${name}: `))?.slice(name.length + 2);
