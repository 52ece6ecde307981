// Makes payloads readable: JSON is indented, other text stays as it came, and bytes appear in hexadecimal.

import { here } from "../core/address.js";
import { h } from "../core/dom.js";
import { bytes } from "../core/format.js";

/** @import { Child } from "../core/dom.js" */
/** @import { Payload } from "../core/types.js" */

const TOKEN = /"(?:[^"\\]|\\.)*"|[{}[\],:]|[^\s"{}[\],:]+/g;
/** Deeper levels are not indented further, so that a payload of brackets cannot fill the page. */
const INDENT_MAX = 16;

/** @type {(base64: string, most: number) => string} */
function hex(base64, most) {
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
 * Finds the numbers of a payload, by their paths.
 * @param {Payload} message
 */
export const numbersOf = ({ payload }) =>
  new Map(
    tokens(payload ?? "")
      .filter(({ text }) => isNumber(text))
      .map(({ path, text }) => [path, Number(text)]),
  );

/**
 * Shows a whole payload. Each number is a link that chooses it for the chart.
 * @param {Payload} message
 * @param {string} chosen The path of the number in the chart.
 * @returns {Child}
 */
export function readable({ payload, payload_base64: base64, payload_truncated: isCut }, chosen) {
  if (base64) return hex(base64, 512);
  const all = tokens(payload ?? "");
  if (all.length === 0) return `${payload}${isCut ? "…" : ""}`;
  return all.map(({ text, depth, isKey, path }, index) => {
    const before = all[index - 1]?.text ?? "";
    const [hasOpened, closes] = [/^[{[]$/.test(before), /^[}\]]$/.test(text)];
    const space =
      before === "," || hasOpened !== closes
        ? `\n${"  ".repeat(Math.min(depth, INDENT_MAX))}`
        : before === ":"
          ? " "
          : "";
    if (isNumber(text)) return [space, h("a", { href: here({ plot: path }), "aria-current": path === chosen }, text)];
    return isKey ? [space, h("span", { class: "ink2" }, text)] : space + text;
  });
}
