// The connection to the server.
//
// The browser reconnects by itself, and names the last event that it has received in whole. The server goes on
// after it, or sends all keys again. Until these are complete, the table keeps what it shows.

import { report } from "./load.js";
import { forget, remember } from "./recent.js";
import { Table } from "./table.js";
import { element } from "./text.js";

// The wait before a refused stream is requested again, in milliseconds.
const RETRY = 3000;
// The wait for the next letter of a prefix.
const TYPING = 200;

const table = new Table();
const prefix = /** @type {HTMLInputElement} */ (element("prefix"));

/** @type {EventSource | null} */
let source = null;
let retry = 0;
/** @type {import("./table.js").Put[]} The keys that have arrived of a new state. */
let arriving = [];
// The most keys that the server sends, and the number of all.
let most = 0;
let total = 0;
let hasRows = false;
/** @type {string | null} The last key that is shown, if there are more. */
let last = null;
/** @type {string[]} The problems of the store, as last reported. */
let problems = [];

/**
 * @param {"live" | "lost"} state
 * @param {string} text
 */
function say(state, text) {
  element("status").className = state;
  // Screen readers announce every assignment.
  if (element("status").textContent !== text) {
    element("status").textContent = text;
  }
}

/** @param {string} reason */
function complain(reason) {
  if (element("problem").textContent !== reason) {
    element("problem").textContent = reason;
  }
  element("problem").hidden = reason === "";
}

/** A connected page is live only if the store works. */
function sayConnected() {
  complain(problems.join("\n"));
  if (problems.length === 0) {
    say("live", "live");
  } else {
    say("lost", "unhealthy");
  }
}

function count() {
  const shown = table.size.toLocaleString("en");
  element("count").textContent =
    last === null ? `${shown} ${table.size === 1 ? "key" : "keys"}` : `the first ${shown} of ${total.toLocaleString("en")}: type a longer prefix for others`;
}

/** @param {string[]} prefixes */
function listTables(prefixes) {
  const list = element("tables");
  list.hidden = prefixes.length < 2;
  // New links would lose the focus.
  if (list.dataset.prefixes !== prefixes.join()) {
    list.dataset.prefixes = prefixes.join();
    list.replaceChildren(...["", ...prefixes].map(linkTo));
  }
  for (const link of Array.from(list.querySelectorAll("a"))) {
    link.ariaCurrent = `${decodeURIComponent(link.hash.slice(1)) === prefix.value}`;
  }
}

/** @param {string} start The prefix of a table, or empty for all of them. */
function linkTo(start) {
  const textContent = decodeURIComponent(start.slice(0, -1)) || "all tables";
  return Object.assign(document.createElement("a"), { href: `#${encodeURIComponent(start)}`, textContent });
}

function connect() {
  clearTimeout(retry);
  source?.close();
  // Browsers allow six connections to a host, for all tabs together.
  if (document.hidden) {
    return;
  }
  const current = new EventSource(`events?${new URLSearchParams({ prefix: prefix.value })}`);
  source = current;
  /** @type {(name: string, take: (data: any) => void) => void} */
  const on = (name, take) =>
    current.addEventListener(name, (event) => {
      if (source === current) {
        take(JSON.parse(event.data));
      }
    });
  current.onopen = () => {
    arriving = [];
    sayConnected();
  };
  current.onerror = () => {
    element("age").textContent = "";
    say("lost", "reconnecting");
    if (current.readyState === EventSource.CLOSED && source === current) {
      retry = setTimeout(connect, RETRY);
    }
  };
  on("begin", (start) => {
    arriving = [];
    let name;
    let tables;
    [most, total, name, hasRows, tables] = start;
    listTables(tables);
    element("source").textContent = name;
    document.title = name ? `${name} · kvwatch` : "kvwatch";
  });
  on("keys", (rows) => {
    arriving = arriving.concat(rows);
  });
  on("ready", (isCut) => {
    last = isCut ? (arriving.at(-1)?.[0] ?? null) : null;
    table.replace(arriving, hasRows);
    arriving = [];
    count();
  });
  on("changes", (rows) => {
    table.change(rows, (key) => last === null || key <= last);
    remember(rows);
    count();
    // Too many keys have come to those that are shown, or gone.
    if (table.size > 2 * most || (last !== null && table.size < most / 2)) {
      connect();
    }
  });
  on("report", (data) => {
    problems = data.problems;
    element("age").textContent = typeof data.age === "number" ? `age ${data.age.toFixed(1)} s` : "";
    sayConnected();
    report(data);
  });
  on("refused", (reason) => {
    current.close();
    complain(reason);
    say("lost", "refused");
    retry = setTimeout(connect, RETRY);
  });
}

let typing = 0;
prefix.addEventListener("input", () => {
  clearTimeout(typing);
  typing = setTimeout(() => {
    // So that a reload, or a link, shows the same keys.
    history.replaceState(null, "", `#${encodeURIComponent(prefix.value)}`);
    forget();
    connect();
  }, TYPING);
});

function readAddress() {
  try {
    prefix.value = decodeURIComponent(location.hash.slice(1));
  } catch {
    prefix.value = "";
  }
  forget();
  connect();
}

addEventListener("hashchange", readAddress);
document.addEventListener("visibilitychange", connect);
readAddress();
