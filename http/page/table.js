// The table of keys. It holds all of them, and draws those that are in view, once a frame at most.

import { Layout, SHOWN, byBytes, naturally } from "./columns.js";
import { Details } from "./details.js";
import { cut, element, show } from "./text.js";

// How long a change is marked, in milliseconds.
const FRESH = 600;

/** @typedef {[key: string, value: string, length: number, revision: number, lease: string, omitted?: number]} Put */
/** @typedef {Put | [key: string]} Change */
/**
 * `length` is that of the whole value. `omitted` is set if the server has shortened a row, and counts the columns that it left out.
 * @typedef {{ value: string, length: number, revision: number, lease: string, omitted?: number, changed: number }} Entry
 */
/** @typedef {{ element: HTMLElement, cells: HTMLElement[], key: string | null, entry: Entry | null, place: number }} Row */

/**
 * What is known of a key. Each change makes a new one.
 * @type {(put: Put, changed: number) => Entry}
 */
const entry = ([, value, length, revision, lease, omitted], changed) => ({ value, length, revision, lease, omitted, changed });

export class Table {
  #scroller = element("table");
  #body = element("rows");
  /** @type {Map<string, Entry>} */
  #entries = new Map();
  /** @type {string[]} The keys in order, as they were drawn last. */
  #order = [];
  /** @type {string[]} The keys that came since. */
  #added = [];
  #removed = false;
  #compare = byBytes;
  /** @type {Layout | null} Set if the values are rows of SQL tables. */
  #layout = null;
  #width = 0;
  /** @type {Row[]} */
  #rows = [];
  /** @type {string | null} */
  #chosen = null;
  #details = new Details();
  #isScheduled = false;
  #rowHeight = 28;
  #headHeight = 0;
  #height = 0;
  #timer = 0;

  constructor() {
    const draw = () => this.#schedule();
    this.#scroller.addEventListener("scroll", draw, { passive: true });
    this.#scroller.addEventListener("keydown", (event) => this.#press(event));
    this.#body.addEventListener("click", (event) => this.#click(event));
    new ResizeObserver(() => this.#resize()).observe(this.#scroller);
  }

  get size() {
    return this.#entries.size;
  }

  /**
   * Replaces all keys.
   * @param {Put[]} rows
   * @param {boolean} hasRows Whether the values are rows of SQL tables.
   * @param {boolean} isCut Whether later keys are left out.
   */
  replace(rows, hasRows, isCut) {
    // The server cuts the list in the order of bytes. In any other order, the list would have gaps.
    this.#compare = hasRows && !isCut ? naturally : byBytes;
    this.#layout = hasRows ? new Layout() : null;
    element("keys").classList.toggle("sql", hasRows);
    element("names").textContent = "Value";
    this.#entries = new Map(rows.map((row) => [row[0], entry(row, 0)]));
    this.#order = [...this.#entries.keys()].sort(this.#compare);
    this.#added = [];
    this.#removed = false;
    // A key that the new list lacks need not be deleted.
    if (this.#chosen !== null && !this.#entries.has(this.#chosen)) {
      this.#chosen = null;
    }
    this.#schedule();
  }

  /**
   * Applies changes.
   * @param {Change[]} rows
   * @param {(key: string) => boolean} accepts Whether a new key belongs into the table.
   */
  change(rows, accepts) {
    const now = performance.now();
    for (const row of rows) {
      const [key] = row;
      const isKnown = this.#entries.has(key);
      if (row.length === 1) {
        this.#removed ||= isKnown;
        this.#entries.delete(key);
      } else if (isKnown || accepts(key)) {
        this.#entries.set(key, entry(row, now));
        if (!isKnown) {
          this.#added.push(key);
        }
      }
    }
    this.#schedule();
  }

  #schedule() {
    if (this.#isScheduled) {
      return;
    }
    this.#isScheduled = true;
    requestAnimationFrame(() => {
      this.#isScheduled = false;
      this.#draw();
    });
  }

  /** The details take their space from the table, and grow as they load. A chosen row that was in view stays there. */
  #resize() {
    const place = this.#chosen === null ? -1 : this.#order.indexOf(this.#chosen);
    const top = place * this.#rowHeight - this.#scroller.scrollTop;
    if (place >= 0 && top >= 0 && top + this.#headHeight < this.#height) {
      this.#reveal(place);
    }
    this.#height = this.#scroller.clientHeight;
    this.#schedule();
  }

  /** Brings the order up to date. */
  #sort() {
    if (this.#removed) {
      this.#order = this.#order.filter((key) => this.#entries.has(key));
      this.#removed = false;
    }
    if (this.#added.length === 0) {
      return;
    }
    const added = this.#added.filter((key) => this.#entries.has(key)).sort(this.#compare);
    /** @type {string[]} */
    const merged = [];
    let next = 0;
    /** @param {string} key */
    const push = (key) => {
      // A key that was deleted and came back can be there twice.
      if (merged.at(-1) !== key) {
        merged.push(key);
      }
    };
    for (const key of this.#order) {
      while (next < added.length && this.#compare(added[next], key) < 0) {
        push(added[next++]);
      }
      push(key);
    }
    added.slice(next).forEach(push);
    this.#order = merged;
    this.#added = [];
  }

  #draw() {
    this.#sort();
    if (this.#layout && this.#width !== this.#scroller.clientWidth) {
      this.#width = this.#scroller.clientWidth;
      this.#layout = new Layout();
    }
    this.#drawRows();
    // This ends, because sizes only grow and have bounds.
    while (this.#layout?.fit()) {
      this.#rows.forEach((row) => (row.entry = null));
      this.#drawRows();
    }
    this.#describe();
  }

  #drawRows() {
    const firstKey = this.#order[0] ?? "";
    this.#layout?.name(firstKey, this.#order.at(-1) ?? "", this.#entries.get(firstKey)?.value ?? "");
    const height = this.#row(0).element.offsetHeight || this.#rowHeight;
    if (height !== this.#rowHeight) {
      // The same keys stay in view.
      const top = (this.#scroller.scrollTop * height) / this.#rowHeight;
      this.#body.style.height = `${this.#order.length * height}px`;
      this.#scroller.scrollTop = top;
      this.#rowHeight = height;
      this.#rows.forEach((row) => (row.place = -1));
    }
    this.#headHeight = element("head").offsetHeight;
    const { scrollTop, clientHeight } = this.#scroller;
    const count = Math.ceil(clientHeight / this.#rowHeight) + 2;
    const first = Math.max(0, Math.min(Math.floor(scrollTop / this.#rowHeight), this.#order.length - count));
    const last = Math.min(first + count, this.#order.length);
    this.#body.style.height = `${this.#order.length * this.#rowHeight}px`;
    this.#scroller.setAttribute("aria-rowcount", `${this.#order.length + 1}`);
    const now = performance.now();
    let hasFresh = false;
    for (let place = first; place < last; place++) {
      // Each row keeps its key while the table scrolls.
      const row = this.#row(place % count);
      hasFresh = this.#fill(row, place, now) || hasFresh;
    }
    for (let unused = last - first; unused < Math.max(count, this.#rows.length); unused++) {
      const row = this.#rows[unused < count ? (first + unused) % count : unused];
      if (row) {
        row.element.hidden = true;
        row.key = row.entry = null;
      }
    }
    if (hasFresh && !this.#timer) {
      this.#timer = setTimeout(() => {
        this.#timer = 0;
        this.#schedule();
      }, FRESH);
    }
  }

  /**
   * The element of a row, made when it is needed first.
   * @param {number} number
   */
  #row(number) {
    while (this.#rows.length <= number) {
      const row = document.createElement("div");
      row.className = "row";
      row.id = `row-${this.#rows.length}`;
      row.setAttribute("role", "row");
      const cells = [1, 2, 3, 4].map(() => {
        const cell = document.createElement("span");
        cell.setAttribute("role", "gridcell");
        return cell;
      });
      row.append(...cells);
      this.#body.append(row);
      this.#rows.push({ element: row, cells, key: null, entry: null, place: -1 });
    }
    return this.#rows[number];
  }

  /**
   * Shows the key at a place in the order. Returns whether it has just changed.
   * @param {Row} row
   * @param {number} place
   * @param {number} now
   */
  #fill(row, place, now) {
    const key = this.#order[place];
    const current = /** @type {Entry} */ (this.#entries.get(key));
    const [name, value, revision, lease] = row.cells;
    row.element.hidden = false;
    if (row.place !== place) {
      row.element.style.transform = `translateY(${place * this.#rowHeight}px)`;
      row.element.setAttribute("aria-rowindex", `${place + 2}`);
      row.place = place;
    }
    if (row.key !== key) {
      show(name, key);
      row.key = key;
    }
    if (row.entry !== current) {
      if (this.#layout) {
        this.#layout.show(value, key, current.value, current.omitted ?? 0);
      } else {
        show(value, cut(current.value, SHOWN));
      }
      revision.textContent = `${current.revision}`;
      lease.textContent = current.lease;
      if (current.lease) {
        element("keys").classList.add("leases");
      }
      row.entry = current;
    }
    const isFresh = current.changed > 0 && now - current.changed < FRESH;
    row.element.classList.toggle("fresh", isFresh);
    row.element.setAttribute("aria-selected", `${key === this.#chosen}`);
    return isFresh;
  }

  /** Shows all that is known of the chosen key. */
  #describe() {
    const chosen = this.#chosen === null ? undefined : this.#entries.get(this.#chosen);
    this.#details.show(this.#chosen, chosen, this.#layout !== null);
    const row = this.#rows.find((row) => this.#chosen !== null && row.key === this.#chosen);
    if (row) {
      this.#scroller.setAttribute("aria-activedescendant", row.element.id);
    } else {
      this.#scroller.removeAttribute("aria-activedescendant");
    }
  }

  /** @param {string | null} key */
  #choose(key) {
    this.#chosen = key;
    this.#schedule();
  }

  /** @param {MouseEvent} event */
  #click(event) {
    const clicked = /** @type {Element} */ (event.target).closest(".row");
    const key = this.#rows.find((row) => row.element === clicked)?.key ?? null;
    this.#choose(key === this.#chosen ? null : key);
  }

  /** @param {KeyboardEvent} event */
  #press(event) {
    const screen = Math.max(1, Math.floor(this.#scroller.clientHeight / this.#rowHeight) - 2);
    /** @type {Record<string, number>} */
    const steps = { ArrowDown: 1, ArrowUp: -1, PageDown: screen, PageUp: -screen, Home: -Infinity, End: Infinity };
    if (event.key === "Escape") {
      this.#choose(null);
    } else if (event.key in steps && this.#order.length > 0 && !event.ctrlKey && !event.altKey && !event.metaKey) {
      event.preventDefault();
      const place = this.#place() + steps[event.key];
      this.#reveal(Math.max(0, Math.min(place, this.#order.length - 1)));
    }
  }

  /** The place of the chosen key, or the one before the first in view. */
  #place() {
    const place = this.#chosen === null ? -1 : this.#order.indexOf(this.#chosen);
    return place >= 0 ? place : Math.ceil(this.#scroller.scrollTop / this.#rowHeight) - 1;
  }

  /**
   * Chooses the key at a place, and scrolls until it is in view.
   * @param {number} place
   */
  #reveal(place) {
    const top = place * this.#rowHeight;
    const bottom = top + this.#rowHeight + this.#headHeight - this.#scroller.clientHeight;
    this.#scroller.scrollTop = Math.min(top, Math.max(bottom, this.#scroller.scrollTop));
    this.#choose(this.#order[place]);
  }
}
