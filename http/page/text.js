// Shows keys and values, which can be any bytes. They arrive as strings with a character for each byte.
// Text is shown as it is. Everything that has no shape of its own, or would change how the text around it is
// read, is shown as a code in another colour.

const PLAIN = /^[ -~]*$/;
// Persian, Indic scripts and emoji need joiners. After a Latin letter, a joiner would only make two texts look the same.
const JOINER = /(?<=[^\p{ASCII}\p{sc=Latin}\p{C}])[\u200c\u200d]/u;
// These spell the region of a flag, such as Scotland's.
const FLAG_TAG = /(?<=\u{1f3f4}[\u{e0020}-\u{e007e}]{0,6})[\u{e0020}-\u{e007f}]/u;
const SHAPELESS = new RegExp(`((?:(?!${JOINER.source}|${FLAG_TAG.source})[\\p{C}\\p{Zl}\\p{Zp}])+)`, "u");
const utf8 = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });

/** @type {(number: number, digits: number) => string} */
const hex = (number, digits) => number.toString(16).padStart(digits, "0");

/** @type {Record<number, string | undefined>} */
const ESCAPES = { 9: "\\t", 10: "\\n", 13: "\\r" };

/** @param {string} id */
export const element = (id) => /** @type {HTMLElement} */ (document.getElementById(id));

/** @param {string} bytes */
function decode(bytes) {
  try {
    return utf8.decode(Uint8Array.from(bytes, (byte) => byte.charCodeAt(0)));
  } catch {
    return null;
  }
}

/**
 * Cuts bytes to at most `length`, between two characters.
 * @param {string} bytes
 * @param {number} length
 */
export function cut(bytes, length) {
  let end = length;
  // A character of UTF-8 has up to three continuation bytes.
  while (end > length - 3 && (bytes.charCodeAt(end) & 0xc0) === 0x80) {
    end--;
  }
  return bytes.slice(0, end);
}

/**
 * Splits bytes into texts and codes, which take turns. The first is a text.
 * @param {string} bytes
 */
export function split(bytes) {
  if (PLAIN.test(bytes)) {
    return [bytes];
  }
  const text = decode(bytes);
  if (text === null) {
    const parts = bytes.split(/([^ -~]+)/);
    return parts.map((part, n) => (n % 2 ? part.replace(/[^]/g, (byte) => `\\x${hex(byte.charCodeAt(0), 2)}`) : part));
  }
  /** @param {string} character */
  const name = (character) => {
    const code = character.codePointAt(0) ?? 0;
    return ESCAPES[code] ?? (code < 256 ? `\\x${hex(code, 2)}` : `\\u{${hex(code, 4)}}`);
  };
  const parts = text.split(SHAPELESS);
  return parts.map((part, n) => (n % 2 ? Array.from(part, name).join("") : part));
}

/**
 * Makes bytes the only content of an element. They never become markup.
 * @param {HTMLElement} target
 * @param {string} bytes
 */
export function show(target, bytes) {
  const parts = split(bytes);
  if (parts.length === 1) {
    target.textContent = parts[0];
    return;
  }
  // Binary data can have more parts than a call can have arguments.
  const nodes = document.createDocumentFragment();
  parts.forEach((part, n) => {
    nodes.append(n % 2 ? Object.assign(document.createElement("span"), { className: "bytes", textContent: part }) : part);
  });
  target.replaceChildren(nodes);
}
