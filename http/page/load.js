// The plot, and the watches.

import { element, show } from "./text.js";

/**
 * @typedef {object} Report
 * @property {number} revision
 * @property {[writes: number, events: number][]} rates
 * @property {number} watchers
 * @property {[id: number, behind: number, queued: number, isPage: boolean, keys: string, client: string][]} listed
 * @property {[id: number, hasBegun: boolean, time: number, keys: string, client: string][]} turns
 */

/** @param {number} value */
const number = (value) => value.toLocaleString("en");

// The seconds from one side of the plot to the other.
const SECONDS = 120;
const HEIGHT = 40;

/** @param {Report["rates"]} rates */
function plot(rates) {
  const most = Math.max(1, ...rates.flat());
  /** @param {number} which */
  const points = (which) =>
    rates
      .map((rate, n) => `${SECONDS - rates.length + n + 1},${(HEIGHT - 0.5 - (rate[which] / most) * (HEIGHT - 1)).toFixed(2)}`)
      .join(" ");
  ["writes", "events"].forEach((name, which) => {
    document.querySelector(`#plot polyline.${name}`)?.setAttribute("points", points(which));
    element(name).textContent = number(rates.at(-1)?.[which] ?? 0);
  });
  element("most").textContent = `top: ${number(most)} per second`;
}

/**
 * @param {string} name
 * @param {(Node | string)[]} children
 */
function make(name, children, style = "") {
  const parent = document.createElement(name);
  parent.append(...children);
  parent.className = style;
  return parent;
}

/**
 * Names a watch in two lines.
 * @param {string} keys
 * @param {string} client
 */
function describe(keys, client) {
  const selector = make("div", [], "selector");
  show(selector, keys);
  // A narrow column cuts the text.
  selector.title = selector.textContent ?? "";
  return [selector, make("div", [client], "quiet")];
}

/**
 * Shows a report of the server.
 * @param {Report} report
 */
export function report({ revision, rates, watchers, listed, turns }) {
  element("revision").textContent = `revision ${number(revision)}`;
  plot(rates);
  const isCut = listed.length < watchers;
  element("watches").textContent = isCut ? `the slowest ${listed.length} of ${number(watchers)}` : number(watchers);
  const rows = listed.map(([, behind, queued, , keys, client]) =>
    make("tr", [
      make("td", describe(keys, client)),
      make("td", [number(behind)], behind > 0 ? "late" : ""),
      make("td", [number(queued)]),
    ]),
  );
  element("watchers").replaceChildren(...rows);
  const lines = turns.toReversed().map(([, hasBegun, time, keys, client]) =>
    make("li", [
      make("div", describe(keys, client)),
      make("span", [hasBegun ? "opened" : "closed"]),
      make("time", [new Date(time * 1000).toLocaleTimeString()]),
    ]),
  );
  element("turns").replaceChildren(...lines);
}
