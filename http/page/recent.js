// The latest changes, newest first. A key that changes very quickly appears less often than it changes.

import { cut, element, show } from "./text.js";

const MOST = 50;
// The time between two redraws, in milliseconds.
const PAUSE = 250;

/** @type {{ change: import("./table.js").Change, time: Date }[]} */
let latest = [];
let timer = 0;

function draw() {
  timer = 0;
  const lines = latest.map(({ change: [key, value], time }) => {
    const [line, ...cells] = ["li", "time", "div", "div"].map((tag) => document.createElement(tag));
    cells[0].textContent = time.toLocaleTimeString();
    show(cells[1], key);
    show(cells[2], value === undefined ? "deleted" : cut(value, 160));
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
 */
export function keepOnly(prefix) {
  // Keys have a character for each byte.
  const bytes = String.fromCharCode(...new TextEncoder().encode(prefix));
  latest = latest.filter(({ change: [key] }) => key.startsWith(bytes));
  remember([]);
}
