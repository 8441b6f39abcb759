// Formats bytes for display: keys on one line, and values as text, JSON or a hex dump. Characters that are invisible or
// affect the surrounding text are escaped. `parse` is the inverse of `visible`.

import { el } from "./dom.js";

const UTF8 = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });
/** Control, format (such as direction overrides), unassigned and separator characters, except the space. */
const HIDDEN = /[\p{Cc}\p{Cf}\p{Cn}\p{Co}\p{Cs}\p{Zl}\p{Zp}]|(?! )\p{Zs}/u;
const SHORT = { "\n": "\\n", "\r": "\\r", "\t": "\\t", "\\": "\\\\" };
/** How much of a value is shown initially. */
export const SHOWN_MAX = 65536;
/** Deeper JSON is not indented further, because its text would grow with the square of the depth. */
const INDENTS_MAX = 32;

export function encode(bytes) {
  let text = "";
  for (let at = 0; at < bytes.length; at += 8192) text += String.fromCharCode(...bytes.subarray(at, at + 8192));
  return btoa(text);
}

export function decode(text = "") {
  const characters = atob(text);
  return new Uint8Array(characters.length).map((_, at) => characters.charCodeAt(at));
}

/** Decodes UTF-8; null if the bytes are not valid UTF-8. */
export function text(bytes) {
  try {
    return UTF8.decode(bytes);
  } catch {
    return null;
  }
}

const hex = (byte) => byte.toString(16).padStart(2, "0");

/** Splits bytes into runs of plain text and runs of escapes. Spaces at either end are escaped too. */
function pieces(bytes) {
  const whole = text(bytes);
  const characters = whole === null ? [...bytes].map((byte) => [byte, String.fromCharCode(byte)]) : [...whole].map((character) => [character.codePointAt(0), character]);
  const found = [];
  const [first, last] = [characters.findIndex(([code]) => code !== 32), characters.findLastIndex(([code]) => code !== 32)];
  for (const [at, [code, character]] of characters.entries()) {
    const ascii = code < 0x80;
    const escape = SHORT[character]
      ?? (at < first || at > last ? "\\x20" : null)
      ?? (whole === null && !ascii ? `\\x${hex(code)}` : null)
      ?? (HIDDEN.test(character) ? (ascii ? `\\x${hex(code)}` : `\\u{${code.toString(16)}}`) : null);
    const run = found.at(-1);
    if (run?.escape === (escape !== null)) run.text += escape ?? character;
    else found.push({ escape: escape !== null, text: escape ?? character });
  }
  return found;
}

/** Formats a key as DOM nodes. */
export function visible(bytes) {
  if (bytes.length === 0) return el("span", { class: "escape" }, "(empty)");
  return pieces(bytes).map((piece) => (piece.escape ? el("span", { class: "escape" }, piece.text) : piece.text));
}

/** The `range_end` that covers all keys with a prefix. */
export function rangeEnd(prefix) {
  const end = [...prefix];
  while (end.length) {
    const last = end.pop();
    if (last < 255) return Uint8Array.from([...end, last + 1]);
  }
  return Uint8Array.from([0]);
}

/** Formats a key as a string, for labels and input fields. */
export const plain = (bytes) => pieces(bytes).map((piece) => piece.text).join("");

/** Parses a string with escapes into bytes. */
export function parse(written) {
  const bytes = [];
  const encoder = new TextEncoder();
  const escapes = /\\(?:x([0-9a-f]{2})|u\{([0-9a-f]{1,6})\}|([nrt\\]))/giy;
  for (let at = 0; at < written.length;) {
    escapes.lastIndex = at;
    const found = escapes.exec(written);
    if (found) {
      const [whole, byte, code, short] = found;
      if (byte) bytes.push(parseInt(byte, 16));
      else if (code) bytes.push(...encoder.encode(String.fromCodePoint(Math.min(parseInt(code, 16), 0x10ffff))));
      else bytes.push({ n: 10, r: 13, t: 9, "\\": 92 }[short.toLowerCase()]);
      at += whole.length;
    } else {
      const character = String.fromCodePoint(written.codePointAt(at));
      bytes.push(...encoder.encode(character));
      at += character.length;
    }
  }
  return Uint8Array.from(bytes);
}

/** Indents JSON without parsing it, so that large numbers keep all their digits. */
function pretty(json) {
  const out = [];
  let [depth, previous] = [0, ""];
  for (const [token] of json.matchAll(/"[^"\\]*(?:\\.[^"\\]*)*"|[{}[\],:]|[^\s{}[\],:"]+/g)) {
    const [opens, closes] = [previous === "{" || previous === "[", token === "}" || token === "]"];
    depth += opens - closes;
    // An empty object or array stays on one line.
    if (opens !== closes || previous === ",") out.push("\n", "  ".repeat(Math.min(depth, INDENTS_MAX)));
    out.push(token === ":" ? ": " : token);
    previous = token;
  }
  return out.join("");
}

function dump(bytes) {
  const lines = [];
  for (let at = 0; at < bytes.length; at += 16) {
    const row = [...bytes.subarray(at, at + 16)];
    const digits = row.map(hex).join(" ").padEnd(48);
    const characters = row.map((byte) => (byte >= 0x20 && byte < 0x7f ? String.fromCharCode(byte) : ".")).join("");
    lines.push(`${at.toString(16).padStart(6, "0")}  ${digits} ${characters}`);
  }
  return lines.join("\n");
}

/** Formats multi-line text as DOM nodes. Hidden characters other than newlines and tabs become marked escapes. */
export function lines(written) {
  const escape = (character) => {
    const code = character.codePointAt(0);
    return code < 0x80 ? `\\x${hex(code)}` : `\\u{${code.toString(16)}}`;
  };
  const nodes = new DocumentFragment();
  written.split(new RegExp(`((?:(?![\\n\\t])(?:${HIDDEN.source}))+)`, "u")).forEach((run, at) =>
    nodes.append(at % 2 ? el("span", { class: "escape" }, Array.from(run, escape).join("")) : run));
  return nodes;
}

/** The available formats of a value, by name, with the best fit first. */
export function views(bytes) {
  const written = text(bytes);
  const found = {};
  if (written !== null) {
    let isJson = /^\s*[{[]/.test(written);
    try {
      if (isJson) JSON.parse(written);
    } catch {
      isJson = false;
    }
    if (isJson) found.JSON = () => pretty(written);
    const controls = written.match(/[\x00-\x08\x0e-\x1f\x7f]/g)?.length ?? 0;
    if (controls * 10 > written.length) found.Bytes = () => dump(bytes);
    found.Text = () => written;
  }
  found.Bytes ??= () => dump(bytes);
  return found;
}
