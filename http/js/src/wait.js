// Waits for events, for time and for other tasks.

// In milliseconds.
const FIRST_RETRY = 250;
const LONGEST_RETRY = 10_000;
const LONGEST_LOGIN_CHECK = 8000;
/** Timers stand still during a suspend, so a wait compares the clocks this often. */
export const CLOCK_CHECK = 1000;
/** After a wake-up, a silence of this length counts as a failure. A server that waits sends a comment each second. */
const SILENCE_AFTER_WAKE = 2000;

/** The window, or a worker's scope. */
const network = () => globalThis.document?.defaultView ?? (globalThis instanceof EventTarget ? globalThis : undefined);

/**
 * Calls `expire` after the delay, or far sooner after a wake-up: a suspend, `online`, or one of these events. Whatever the
 * caller waits for has probably died then. Returns a function that cancels the timer.
 * @param {number} delay
 * @param {(hasWoken: boolean) => void} expire
 * @param {Record<string, EventTarget | null | undefined>} [events]
 * @param {number} [wokenDelay] The delay after a wake-up.
 */
export function startTimer(delay, expire, events, wokenDelay = SILENCE_AFTER_WAKE) {
  const wakeUps = Object.entries({ online: network(), ...events });
  const start = { wall: Date.now(), monotonic: performance.now() };
  let hasWoken = false;
  let timer = setTimeout(check, Math.min(delay, CLOCK_CHECK));
  wakeUps.forEach(([event, target]) => target?.addEventListener(event, check));

  /** @param {Event} [event] */
  function check(event) {
    const monotonic = performance.now() - start.monotonic;
    const elapsed = Math.max(monotonic, Date.now() - start.wall);
    hasWoken ||= Boolean(event) || elapsed - monotonic > CLOCK_CHECK;
    const left = (hasWoken ? Math.min(delay, wokenDelay) : delay) - elapsed;
    if (left > 0) {
      clearTimeout(timer);
      timer = setTimeout(check, Math.min(left, CLOCK_CHECK));
    } else {
      cancel();
      expire(hasWoken);
    }
  }

  function cancel() {
    clearTimeout(timer);
    wakeUps.forEach(([event, target]) => target?.removeEventListener(event, check));
  }
  return cancel;
}

/**
 * Waits before a retry, until the signal or an event at the latest.
 * @param {number} failures
 * @param {AbortSignal | undefined} signal
 * @param {Record<string, EventTarget | null | undefined>} [events]
 */
export function backOff(failures, signal, events) {
  // The random part keeps the clients of a restarted server from returning at the same moment.
  const delay = Math.min(FIRST_RETRY * 2 ** failures, LONGEST_RETRY) * (0.5 + Math.random() / 2);
  return waitFor(signal, { online: network(), ...events }, delay);
}

/**
 * Waits until a visitor should check for a login again, or a map should ask again for the token of `select`.
 * @param {number} checks
 * @param {number} waited
 * @param {AbortSignal} signal
 */
export function waitForLogin(checks, waited, signal) {
  return waitFor(signal, { online: network() }, Math.max(Math.min(FIRST_RETRY * 2 ** checks, LONGEST_LOGIN_CHECK) - waited, 0));
}

/**
 * Waits for the signal, an event or the delay, whichever comes first.
 * @param {AbortSignal | undefined} signal
 * @param {Record<string, EventTarget | null | undefined>} [events] The target of each event.
 * @param {number} [delay]
 * @returns {Promise<void>}
 */
export function waitFor(signal, events = {}, delay) {
  return new Promise((resolve) => {
    const cancel = delay === undefined ? undefined : startTimer(delay, done);
    function done() {
      cancel?.();
      signal?.removeEventListener("abort", done);
      Object.entries(events).forEach(([event, target]) => target?.removeEventListener(event, done));
      resolve();
    }
    signal?.addEventListener("abort", done);
    Object.entries(events).forEach(([event, target]) => target?.addEventListener(event, done));
    if (signal?.aborted) {
      done();
    }
  });
}

/** Lets other tasks run. A timer would take a second on a hidden page. */
export async function nextTask() {
  const { port1, port2 } = new MessageChannel();
  await new Promise((resolve) => {
    port1.onmessage = resolve;
    port2.postMessage(null);
  });
  port1.close();
}

/**
 * Rejects once the signal is aborted. Node's own read may never settle if the abort meets the end of a compressed body.
 * @template T
 * @param {Promise<T>} promise
 * @param {AbortSignal} signal
 * @returns {Promise<T>}
 */
export function unlessAborted(promise, signal) {
  return new Promise((resolve, reject) => {
    const abort = () => reject(signal.reason);
    signal.addEventListener("abort", abort);
    promise.then(resolve, reject).finally(() => signal.removeEventListener("abort", abort));
    if (signal.aborted) {
      abort();
    }
  });
}
