// Reads the JSON Schema of the configuration, and converts between its values and the text of form fields.

import { get } from "./api.js";

/**
 * @typedef {{type?: string | string[], enum?: string[], anyOf?: Schema[], description?: string, default?: unknown,
 *   examples?: unknown[], properties?: Record<string, Schema>, items?: Schema, "x-order"?: string[],
 *   "x-types"?: string[], "x-secret"?: boolean, "x-managed"?: boolean, "x-scope"?: string}} Schema
 */
/** @typedef {Record<string, any>} Table */

/** @type {Promise<Schema> | null} */
let loaded = null;

/** The schema of the node that served the page. */
export function schema() {
  loaded ??= get("config/schema");
  loaded.catch(() => (loaded = null));
  return loaded;
}

/**
 * Finds the schema of a dotted key. The numbers of list items are skipped, and a list stands for its items.
 * @param {Schema} root
 * @param {string} key
 */
export function declared(root, key) {
  /** @type {Schema | undefined} */
  let found = root;
  for (const part of key.replace(/\[\d+\]/g, "").split(".")) {
    if (!/^\d+$/.test(part)) found = found?.properties?.[part];
    found = found?.items ?? found;
  }
  return found;
}

/**
 * Writes a value in TOML syntax, on one line.
 * @param {unknown} value
 * @returns {string}
 */
export function toml(value) {
  if (Array.isArray(value)) return `[${value.map(toml).join(", ")}]`;
  if (typeof value !== "object" || value === null) return JSON.stringify(value).replaceAll("\x7f", "\\u007f");
  const pairs = Object.entries(value).map(([name, item]) => `${toml(name)} = ${toml(item)}`);
  return `{ ${pairs.join(", ")} }`;
}

/** @type {(key: Schema, type: string) => boolean} */
export const takes = (key, type) => [key, ...(key.anyOf ?? [])].some((it) => [it.type].flat().includes(type));

/**
 * The text of a field. A list has an item on each line, and a table a `name = value`. Anything deeper is JSON.
 * @param {unknown} value
 * @returns {string}
 */
export function textOf(value) {
  if (value === undefined || value === null) return "";
  if (typeof value !== "object") return String(value);
  const isPlain = (/** @type {unknown} */ it) => typeof it === "string" && it === it.trim() && !it.includes("\n");
  if (!Object.values(value).every(isPlain)) return JSON.stringify(value);
  return (Array.isArray(value) ? value : Object.entries(value).map((pair) => pair.join(" = "))).join("\n");
}

/**
 * The value of a field that is not empty.
 * @param {string} name
 * @param {Schema} key
 * @param {string} text
 * @returns {unknown}
 */
export function valueOf(name, key, text) {
  const lines = text.split("\n").flatMap((line) => line.trim() || []);
  const [isList, isTable] = [takes(key, "array"), takes(key, "object")];
  if (takes(key, "boolean")) return text === "true";
  if (takes(key, "integer") && /^\s*\d{1,15}\s*$/.test(text)) return Number(text);
  if ((isList || isTable) && /^\s*(\{\s*"|\[\s*[{"])/.test(text)) {
    try {
      return JSON.parse(text);
    } catch {
      if (!(isList && isTable)) throw new Error(`\`${name}\` is not valid JSON`);
    }
  }
  const pairs = lines.map((line) => /^([\w.-]+) *= *(.*)$/.exec(line)?.slice(1));
  // A template is a table only in the form that `textOf` gives it, so a text such as `a=${b}` stays a text.
  if (isTable && isList && !lines.every((line) => /^[\w.-]+ = /.test(line))) return text;
  if (isTable && pairs.includes(undefined)) throw new Error(`\`${name}\` needs \`name = value\` on each line`);
  if (isTable) return Object.fromEntries(/** @type {string[][]} */ (pairs));
  return isList ? lines : key["x-secret"] ? text : text.trim();
}
