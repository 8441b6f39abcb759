// Formats bytes for display: keys on one line, and values as text, JSON or a hex dump. Characters that are invisible or
// affect the surrounding text are escaped. `parse` is the inverse of `visible`.

import { el } from "./dom.js";

const UTF8 = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });
/** Control, format (such as direction overrides), unassigned and separator characters, except the space. */
const HIDDEN = /[\p{Cc}\p{Cf}\p{Cn}\p{Co}\p{Cs}\p{Zl}\p{Zp}]|(?! )\p{Zs}/u;
const SHORT = { "\n": "\\n", "\r": "\\r", "\t": "\\t", "\\": "\\\\" };
/** How much of a value is shown initially. */
export const SHOWN_MAX = 65536;

export function encode(bytes) {
  let text = "";
  for (let at = 0; at < bytes.length; at += 8192) text += String.fromCharCode(...bytes.subarray(at, at + 8192));
  return btoa(text);
}

export function decode(text = "") {
  return Uint8Array.from(atob(text), (character) => character.charCodeAt(0));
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

/** Splits bytes into runs of plain text and runs of escapes. */
function pieces(bytes) {
  const whole = text(bytes);
  const characters = whole === null ? [...bytes].map((byte) => [byte, String.fromCharCode(byte)]) : [...whole].map((character) => [character.codePointAt(0), character]);
  const found = [];
  for (const [code, character] of characters) {
    const ascii = code < 0x80;
    const escape = SHORT[character]
      ?? (whole === null && !ascii ? `\\x${hex(code)}` : null)
      ?? (HIDDEN.test(character) ? (ascii ? `\\x${hex(code)}` : `\\u{${code.toString(16)}}`) : null);
    const last = found[found.length - 1];
    if (last && last.escape === (escape !== null)) last.text += escape ?? character;
    else found.push({ escape: escape !== null, text: escape ?? character });
  }
  return found;
}

/** Formats a key as DOM nodes. */
export function visible(bytes) {
  if (bytes.length === 0) return el("span", { class: "escape" }, "(empty)");
  return pieces(bytes).map((piece) => (piece.escape ? el("span", { class: "escape" }, piece.text) : piece.text));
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
  let out = "";
  let depth = 0;
  const line = () => "\n" + "  ".repeat(depth);
  for (const [token] of json.matchAll(/"(?:[^"\\]|\\.)*"|[{}[\],:]|[^\s{}[\],:"]+/g)) {
    if (token === "}" || token === "]") {
      depth--;
      // An empty object or array stays on one line.
      out = /[{[]\s*$/.test(out) ? out.trimEnd() + token : out + line() + token;
    } else {
      out += token === ":" ? ": " : token;
      if (token === "{" || token === "[") depth++;
      if ("{[,".includes(token)) out += line();
    }
  }
  return out;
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

/** Escapes the hidden characters of multi-line text, except for newlines and tabs. */
function lines(written) {
  return written.replace(new RegExp(HIDDEN.source, "gu"), (character) => {
    if (character === "\n" || character === "\t") return character;
    const code = character.codePointAt(0);
    return code < 0x80 ? `\\x${hex(code)}` : `\\u{${code.toString(16)}}`;
  });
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
    if (isJson) found.JSON = () => lines(pretty(written));
    const controls = written.match(/[\x00-\x08\x0e-\x1f\x7f]/g)?.length ?? 0;
    if (controls * 10 > written.length) found.Bytes = () => dump(bytes);
    found.Text = () => lines(written);
  }
  found.Bytes ??= () => dump(bytes);
  return found;
}
