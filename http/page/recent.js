// The latest changes, newest first. A key that changes very quickly appears less often than it changes.

import { SHOWN } from "./columns.js";
import { cut, element, show } from "./text.js";

const MOST = 50;
// Values have a character for each byte.
const ELLIPSIS = String.fromCharCode(...new TextEncoder().encode("…"));
// The time between two redraws, in milliseconds.
const PAUSE = 250;

/** @type {{ change: import("./table.js").Change, time: Date }[]} */
let latest = [];
let timer = 0;

/**
 * Returns the start of a value, with a mark if more follows.
 * @param {string} value
 * @param {number} [omitted] The number of columns that the server has left out.
 */
function start(value, omitted = 0) {
  const shown = cut(value, SHOWN);
  return shown === value && omitted === 0 ? value : shown + ELLIPSIS;
}

function draw() {
  timer = 0;
  const lines = latest.map(({ change: [key, value, , , , omitted], time }) => {
    const [line, ...cells] = ["li", "time", "div", "div"].map((tag) => document.createElement(tag));
    cells[0].textContent = time.toLocaleTimeString();
    show(cells[1], key);
    show(cells[2], value === undefined ? "deleted" : start(value, omitted));
    cells[2].className = value === undefined ? "late" : "quiet";
    line.append(...cells);
    return line;
  });
  element("recent").replaceChildren(...lines.toReversed());
}

/** @param {import("./table.js").Change[]} changes */
export function remember(changes) {
  const time = new Date();
  latest = [...latest, ...changes.slice(-MOST).map((change) => ({ change, time }))].slice(-MOST);
  timer ||= setTimeout(draw, PAUSE);
}

/**
 * Forgets the changes of keys without this prefix.
 * @param {string} prefix
 * @param {boolean} hasRows A search among rows may leave out the quotes and escapes of a key.
 */
export function keepOnly(prefix, hasRows) {
  // Keys have a character for each byte.
  const bytes = String.fromCharCode(...new TextEncoder().encode(prefix));
  const plain = (/** @type {string} */ key) => key.replaceAll("'", "").replaceAll("%2C", ",").replaceAll("%25", "%");
  latest = latest.filter(({ change: [key] }) => key.startsWith(bytes) || (hasRows && plain(key).startsWith(bytes)));
  remember([]);
}
