// The connection to the server.
//
// After a failure, the page names the last event that it has received in whole. The server resumes
// after it, or sends all keys again. Until these are complete, the table keeps what it shows.

import { report } from "./load.js";
import { keepOnly, remember } from "./recent.js";
import { events } from "./stream.js";
import { Table } from "./table.js";
import { element } from "./text.js";

// The wait before a failed or refused stream is requested again, in milliseconds.
const RETRY = 3000;
// The server reports each second. After this time without a report, or if a report is this late, the keys may be old.
const OVERDUE = 5000;
// If reports stay late for this long, the page connects again. After a suspend, the two clocks may differ for good, and
// only a new stream tells that from a backlog.
const LATE = 10_000;
// The wait for the next letter of a prefix.
const TYPING = 200;

const table = new Table();
const prefix = /** @type {HTMLInputElement} */ (element("prefix"));

// The input is ahead of this while the user types.
let shownPrefix = "";
let connection = new AbortController();
let retry = 0;
let overdue = 0;
// Since when all reports of this stream have been late.
let lateSince = Infinity;
// The id of the last event that the table has. It is empty if all keys must come again.
let lastId = "";
/** @type {import("./table.js").Put[]} The keys that have arrived of a new state. */
let arriving = [];
// The most keys that the server sends, and the number of all.
let most = 0;
let total = 0;
let hasRows = false;
/** @type {[start: string, columns: string[]][]} The prefix of each table, and the columns of its keys if they are known. */
let tables = [];
/** @type {string | null} The last key that is shown, if there are more. */
let last = null;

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

/**
 * Only a report makes the page live, and only if it is in time and the store works.
 * @param {{ problems: string[], age: number | null }} report
 * @param {number} delay The report's time on its way, in milliseconds.
 */
function sayReported({ problems, age }, delay) {
  clearTimeout(overdue);
  overdue = setTimeout(() => sayLost("not live"), OVERDUE);
  element("age").textContent = age === null ? "" : `age ${(age + delay / 1000).toFixed(1)} s`;
  complain(problems.join("\n"));
  if (delay > OVERDUE) {
    say("lost", "not live");
  } else if (problems.length === 0) {
    say("live", "live");
  } else {
    say("lost", "unhealthy");
  }
}

/** @param {string} text */
function sayLost(text) {
  clearTimeout(overdue);
  element("age").textContent = "";
  say("lost", text);
}

/** @param {(Node | string)[]} parts */
function hint(...parts) {
  const line = document.createElement("span");
  line.append(...parts);
  // New links would lose the focus.
  if (element("hint").textContent !== line.textContent) {
    element("hint").replaceChildren(line);
  }
  element("hint").hidden = parts.length === 0;
}

function count() {
  const shown = table.size.toLocaleString("en");
  if (last !== null) {
    element("count").textContent = `the first ${shown} of ${total.toLocaleString("en")}`;
    hint("Keys are in text order here, so 10 comes before 2. Type a longer prefix for the others. ", ...searchAdvice());
    return;
  }
  element("count").textContent = `${shown} ${table.size === 1 ? "key" : "keys"}`;
  hint(...searchAdvice());
}

/** Says why the search may have missed the wanted key. */
function searchAdvice() {
  if (table.size === 0 && shownPrefix !== shownPrefix.trim()) {
    return ["The search starts or ends with a space. Try ", link(shownPrefix.trim(), shownPrefix.trim() || "all keys")];
  }
  const [searched, columns = []] = tables.find(([start]) => `${shownPrefix}/`.startsWith(start)) ?? [];
  // Even a search with results may mean a key: `us` finds all of `users`, but not `countries/us`.
  if (tables.length > 0 && shownPrefix !== "" && !searched) {
    const links = tables.flatMap(([start], nth) => [nth === 0 ? " Try " : " or ", link(start + shownPrefix)]);
    return ["The search matches the start of a key, which is table/key.", ...links];
  }
  return table.size === 0 && columns.length > 0 ? [`The keys of this table have the form ${searched}${columns.join()}.`] : [];
}

/** @param {string[]} prefixes */
function listTables(prefixes) {
  const list = element("tables");
  list.hidden = prefixes.length < 2;
  // New links would lose the focus.
  if (list.dataset.prefixes !== prefixes.join()) {
    list.dataset.prefixes = prefixes.join();
    list.replaceChildren(...["", ...prefixes].map(linkToTable));
  }
  markTable();
}

function markTable() {
  for (const anchor of Array.from(element("tables").querySelectorAll("a"))) {
    anchor.ariaCurrent = `${decodeURIComponent(anchor.hash.slice(1)) === shownPrefix}`;
  }
}

/**
 * Makes a link to the keys with a prefix.
 * @param {string} start
 */
function link(start, textContent = start) {
  return Object.assign(document.createElement("a"), { href: `#${encodeURIComponent(start)}`, textContent });
}

/** @param {string} start The prefix of a table, or empty for all of them. */
const linkToTable = (start) => link(start, decodeURIComponent(start.slice(0, -1)) || "all tables");

/** @type {Record<string, ((data: any, delay: number) => void) | undefined>} */
const handlers = {
  begin(start) {
    arriving = [];
    let name;
    [most, total, name, hasRows, tables] = start;
    listTables(tables.map(([start]) => start));
    element("source").textContent = name;
    document.title = name ? `${name} · kvwatch` : "kvwatch";
  },
  keys(rows) {
    arriving = arriving.concat(rows);
  },
  ready(isCut) {
    last = isCut ? (arriving.at(-1)?.[0] ?? null) : null;
    table.replace(arriving, hasRows, isCut);
    arriving = [];
    count();
  },
  changes(rows) {
    table.change(rows, (key) => last === null || key <= last);
    remember(rows);
    count();
    // Too many keys have come to those that are shown, or gone.
    if (table.size > 2 * most || (last !== null && table.size < most / 2)) {
      reload();
    }
  },
  report(data, delay) {
    sayReported(data, delay);
    report(data);
    lateSince = delay > OVERDUE ? Math.min(lateSince, performance.now()) : Infinity;
    if (performance.now() - lateSince > LATE) {
      connect();
    }
    if (last !== null && data.total !== undefined) {
      total = data.total;
      count();
      // All keys fit now.
      if (total <= most) {
        reload();
      }
    }
  },
};

async function connect() {
  clearTimeout(retry);
  connection.abort();
  // Browsers allow six connections to a host, for all tabs together.
  if (document.hidden) {
    return;
  }
  connection = new AbortController();
  const { signal } = connection;
  lateSince = Infinity;
  let status = "reconnecting";
  try {
    for await (const { name, id, data, delay } of events({ prefix: shownPrefix }, lastId, signal)) {
      if (name === "refused") {
        complain(data);
        status = "refused";
        lastId = "";
        break;
      }
      lastId = id ?? lastId;
      handlers[name]?.(data, delay);
    }
  } catch (error) {
    if (error instanceof DOMException && error.name === "TimeoutError") {
      status = "not live";
    } else if (error instanceof DOMException && error.name === "NotAllowedError") {
      // The server would count each retry as a guess of the password.
      complain(error.message);
      sayLost("refused");
      return;
    }
  }
  if (!signal.aborted) {
    sayLost(status);
    retry = setTimeout(connect, RETRY);
  }
}

/** Asks for all keys again. */
function reload() {
  lastId = "";
  connect();
}

/** Switches to the prefix in the input. The old keys go at once, because the new ones may never come. */
function showPrefix() {
  shownPrefix = prefix.value;
  table.replace([], hasRows, false);
  element("count").textContent = "not loaded yet";
  hint();
  markTable();
  keepOnly(shownPrefix, hasRows);
  reload();
}

let typing = 0;
prefix.addEventListener("input", () => {
  clearTimeout(typing);
  typing = setTimeout(() => {
    // So that a reload, or a link, shows the same keys.
    history.replaceState(null, "", `#${encodeURIComponent(prefix.value)}`);
    showPrefix();
  }, TYPING);
});

function readAddress() {
  try {
    prefix.value = decodeURIComponent(location.hash.slice(1));
  } catch {
    prefix.value = "";
  }
  showPrefix();
}

addEventListener("hashchange", readAddress);
document.addEventListener("visibilitychange", reload);
readAddress();
