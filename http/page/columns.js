// Shows the rows of SQL tables as columns, and orders their keys.

import { cut, element, show } from "./text.js";

// More would leave each too little space. The details have the others. `GRID` in `columns.rs` has the same number.
const MOST = 8;
// The widest column and the widest key, in characters. The first fits a uuid.
const WIDEST = 36;
const WIDEST_KEY = 28;
// Longer values are cut in the table.
export const SHOWN = 160;
// A name and its value, whose end may be cut off. A pattern keeps the order of the names, and every digit.
const COLUMN = /[{,]("(?:[^"\\]|\\.)*"):("[^"\\]*(?:\\.[^"\\]*)*(?:"|\\?$)|\{[^}]*\}?|[^,}]*)/gy;

/** @param {string} json */
function unquote(json) {
  try {
    return json.startsWith('"') ? JSON.parse(json) : json;
  } catch {
    return `${json.slice(1)}...`;
  }
}

/**
 * The names and values of a row. SQL's NULL is `null`.
 * @param {string} row
 * @returns {[name: string, value: string | null][]}
 */
const columnsOf = (row) => [...row.matchAll(COLUMN)].map(([, name, value]) => [unquote(name), value === "null" ? null : unquote(value)]);

/**
 * Makes the label and the value of a column.
 * @param {string} label
 * @param {string | null} text
 */
function makeCell(label, text) {
  const [cell, name, value] = ["span", "small", "span"].map((tag) => document.createElement(tag));
  show(name, label);
  show(value, text ?? "NULL");
  value.classList.toggle("null", text === null);
  value.dir = "auto";
  cell.append(name, value);
  return cell;
}

/**
 * Makes cells the only content of an element.
 * @param {HTMLElement} target
 * @param {{ label: string, text: string | null, width: number }[]} cells The width is in characters.
 */
function showCells(target, cells) {
  const line = document.createElement("span");
  line.className = "columns";
  for (const { label, text, width } of cells) {
    const cell = makeCell(label, text);
    cell.style.width = `${width + 0.2}ch`;
    line.append(cell);
  }
  target.replaceChildren(line);
}

/**
 * Shows all columns of a row, one below the other.
 * @param {HTMLElement} target
 * @param {string} row
 * @param {[place: number, length: number][]} cuts The columns whose values are cut, and their whole lengths.
 */
export function showRow(target, row, cuts) {
  // A relay with `--table` may get values that are no rows.
  if (row.replace(COLUMN, "") !== "}") {
    show(target, row);
    return;
  }
  const list = document.createElement("div");
  list.className = "fields";
  list.append(...columnsOf(row).map(([name, text]) => makeCell(name, text)));
  for (const [place, length] of cuts) {
    const textContent = ` (cut: ${length.toLocaleString("en")} bytes as JSON)`;
    list.children[place]?.lastElementChild?.append(Object.assign(document.createElement("small"), { textContent }));
  }
  target.replaceChildren(list);
}

/** @param {string} key */
const tableOf = (key) => key.slice(0, key.indexOf("/") + 1);

/**
 * Gives each column the width of its longest value so far. Columns that do not fit continue on the next line, and all
 * rows get the height of the tallest. Sizes only grow, so the table stays still while its values change.
 */
export class Layout {
  /** @type {Map<string, number>} By table and column. The empty name stands for the keys. */
  #widths = new Map();
  /** @type {string[]} The columns in the heading. */
  #names = [];
  #table = "";
  #lines = 1;
  #hasChanged = true;

  /**
   * @param {string} column
   * @param {number} least
   */
  #widen(column, least) {
    if (least > (this.#widths.get(column) ?? 0)) {
      this.#widths.set(column, least);
      this.#hasChanged = true;
    }
    return this.#widths.get(column) ?? 0;
  }

  /**
   * Names the columns in the heading, if it is visible and all rows have the same ones in one line.
   * @param {string} first The first key.
   * @param {string} last The last key.
   * @param {string} row The value of the first key.
   */
  name(first, last, row) {
    const table = tableOf(first);
    const fits = last.startsWith(table) && this.#lines === 1 && element("head").offsetHeight > 0;
    const names = fits ? columnsOf(row).slice(0, MOST).map(([name]) => name) : [];
    this.#hasChanged ||= table !== this.#table || JSON.stringify(names) !== JSON.stringify(this.#names);
    this.#table = table;
    this.#names = names;
  }

  /**
   * Shows a value, as columns if it is a row. A cell names its column unless the heading does.
   * @param {HTMLElement} target
   * @param {string} key
   * @param {string} row
   * @param {number} omitted The number of columns that `row` lacks.
   */
  show(target, key, row, omitted) {
    this.#widen("", Math.min(key.length, WIDEST_KEY));
    const columns = columnsOf(row);
    const cells = columns.slice(0, MOST).map(([name, text], nth) => {
      const label = name === this.#names[nth] ? "" : `${name} `;
      const width = label.length + this.#widen(tableOf(key) + name, Math.min((text ?? "NULL").length, WIDEST));
      return { label, text: text && cut(text, SHOWN), width: Math.max(width, name.length) };
    });
    const others = columns.length - cells.length + omitted;
    if (others > 0) {
      const label = `+${others} more`;
      cells.push({ label, text: "", width: label.length });
    }
    if (cells.length === 0) {
      show(target, cut(row, SHOWN));
    } else {
      showCells(target, cells);
    }
  }

  /** Adapts the table to the rows that were just shown. Returns whether they must be shown again. */
  fit() {
    // Heights count only once the widths have settled.
    if (!this.#hasChanged) {
      const rows = element("rows").querySelectorAll(".row:not([hidden]) .columns");
      const lines = Math.max(...Array.from(rows, (row) => Math.round(row.clientHeight / (row.children[0].clientHeight || 1))));
      if (lines <= this.#lines) {
        return false;
      }
      this.#lines = lines;
    }
    this.#hasChanged = false;
    element("keys").style.setProperty("--lines", `${this.#lines}`);
    element("keys").style.setProperty("--key", `${this.#widen("", "Key".length) + 1}ch`);
    const names = this.#names.length > 0 ? this.#names : ["Value"];
    const widthOf = (/** @type {string} */ name) => Math.max(name.length, this.#widths.get(this.#table + name) ?? 0);
    showCells(element("names"), names.map((text) => ({ label: "", text, width: widthOf(text) })));
    return true;
  }
}

/** @type {(a: string, b: string) => number} */
export const byBytes = (a, b) => (a < b ? -1 : a > b ? 1 : 0);

/** @type {(text: string, start: number) => number} The number of digits from a place on. */
function digits(text, start) {
  let end = start;
  while (text[end] >= "0" && text[end] <= "9") {
    end++;
  }
  return end - start;
}

/**
 * Orders `todos/9` before `todos/10`.
 * @param {string} a
 * @param {string} b
 */
export function naturally(a, b) {
  let same = 0;
  while (same < a.length && a[same] === b[same]) {
    same++;
  }
  const [restOfA, restOfB] = [digits(a, same), digits(b, same)];
  const isInNumbers = digits(a, same - 1) > 0 || (restOfA > 0 && restOfB > 0);
  return (isInNumbers && restOfA - restOfB) || byBytes(a, b);
}
