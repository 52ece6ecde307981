// Makes payloads readable: JSON is indented, other text stays as it came, and bytes appear in hexadecimal.

import { bytes } from "../core/format.js";

/** @import { Payload } from "../core/types.js" */

const TOKEN = /"(?:[^"\\]|\\.)*"|[{}[\],:]|[^\s"{}[\],:]+/g;
/** Deeper levels are not indented further, so that a payload of brackets cannot fill the page. */
const INDENT_MAX = 16;
const LINES_MAX = 2000;

/** @type {(base64: string, most: number) => string} */
export function hex(base64, most) {
  const all = atob(base64);
  const shown = [...all.slice(0, most)].map((byte) => byte.charCodeAt(0).toString(16).padStart(2, "0"));
  return shown.join(" ") + (all.length > most ? "…" : "");
}

/**
 * Writes a payload in one line.
 * @param {Payload} message
 */
export function brief({ payload, payload_base64: base64, payload_bytes: size, payload_truncated: isCut }) {
  if (base64) return `${bytes(size)}: ${hex(base64, 6)}`;
  return payload ? payload.slice(0, 200).replace(/\s+/g, " ") + (isCut ? "…" : "") : bytes(size);
}

/**
 * Splits JSON into its tokens, each with its depth and path. Numbers keep their digits, which parsing would round.
 * @param {string} text
 * @returns {{text: string, depth: number, isKey: boolean, path: string}[]} Nothing, if the text is not JSON.
 */
function tokens(text) {
  try {
    JSON.parse(text);
  } catch {
    return [];
  }
  const all = text.match(TOKEN) ?? [];
  /** @type {(string | number)[]} */
  const path = [];
  return all.map((token, index) => {
    const isKey = all[index + 1] === ":";
    const last = path[path.length - 1];
    if (token === "}" || token === "]") path.pop();
    else if (isKey) path[path.length - 1] = token.slice(1, -1);
    else if (token === "," && typeof last === "number") path[path.length - 1] = last + 1;
    const found = { text: token, depth: path.length, isKey, path: path.slice(0, INDENT_MAX).join(".") || "value" };
    if (token === "{" || token === "[") path.push(token === "[" ? 0 : "");
    return found;
  });
}

/** @param {string} token */
const isNumber = (token) => /^-?\d/.test(token);

/**
 * Remembers a function's result for each message, because a history is drawn every second.
 * @template T
 * @param {(message: Payload) => T} compute
 * @returns {(message: Payload) => T}
 */
function remembered(compute) {
  const known = new WeakMap();
  return (message) => known.get(message) ?? known.set(message, compute(message)).get(message);
}

/** The values of a JSON payload as they are written, by their paths. */
const fieldsOf = remembered(({ payload }) => {
  const values = tokens(payload ?? "").filter(({ text, isKey }) => !isKey && !/^[{}[\],:]$/.test(text));
  return new Map(values.map(({ path, text }) => [path, text]));
});

/** The numbers of a payload, by their paths. */
export const numbersOf = remembered((message) => {
  const numbers = [...fieldsOf(message)].filter(([, text]) => isNumber(text) && Number.isFinite(Number(text)));
  return new Map(numbers.map(([path, text]) => [path, Number(text)]));
});

/**
 * Writes in one line the JSON fields in which a message differs from the one before, or else its payload.
 * @param {Payload | undefined} previous
 * @param {Payload} message
 */
export function changesOf(previous, message) {
  if (!previous || fieldsOf(previous).size === 0 || fieldsOf(message).size < 2) return brief(message);
  if (previous.payload === message.payload) return "unchanged";
  const [old, fresh] = [fieldsOf(previous), fieldsOf(message)];
  const changed = [...new Set([...fresh.keys(), ...old.keys()])].filter((path) => old.get(path) !== fresh.get(path));
  const texts = changed.slice(0, 8).map((path) => `${path}: ${old.get(path) ?? "–"} → ${fresh.get(path) ?? "–"}`);
  return texts.join(", ").slice(0, 200) || brief(message);
}

/** A line of a payload. `text` is for comparisons, and only a number has a `path`. @typedef {{text: string, pieces: {text: string, isKey?: boolean, path?: string}[]}} Line */

/** @type {(text: string) => Line} */
const plainLine = (text) => ({ text, pieces: [{ text }] });

/** @param {string} payload */
function jsonLines(payload) {
  /** @type {Line[]} */
  const lines = [];
  tokens(payload).forEach(({ text, depth, isKey, path }, index, all) => {
    const before = all[index - 1]?.text ?? ",";
    const [hasOpened, closes] = [/^[{[]$/.test(before), /^[}\]]$/.test(text)];
    if (before === "," || hasOpened !== closes) lines.push(plainLine("  ".repeat(Math.min(depth, INDENT_MAX))));
    const line = lines[lines.length - 1];
    line.pieces.push({ text: text === ":" ? ": " : text, isKey, path: isNumber(text) ? path : undefined });
    if (text !== ",") line.text += text;
  });
  return lines;
}

/**
 * Splits a payload into the lines in which it is shown.
 * @param {Payload} message
 */
export function linesOf({ payload = "", payload_base64: base64, payload_truncated: isCut }) {
  const json = jsonLines(payload);
  const texts = base64 ? (hex(base64, 4096).match(/.{1,24}/g) ?? []) : payload.replaceAll("\t", "    ").split(/\r?\n/);
  const lines = json.length ? json : texts.map(plainLine);
  return isCut || lines.length > LINES_MAX ? [...lines.slice(0, LINES_MAX), plainLine("…")] : lines;
}
