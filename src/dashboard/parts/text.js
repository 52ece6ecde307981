// Builds the pieces of sentences: names, links to things, notes, and the page's heading.

import { to } from "../core/address.js";
import { h } from "../core/dom.js";
import { capital } from "../core/format.js";

/** @import { Child } from "../core/dom.js" */

/**
 * Shows a name that a user chose. The title has the whole name.
 * @param {string | null | undefined} text
 */
export const name = (text) => h("code", { title: text }, text);

/**
 * Joins names with commas and "and". More than four are counted.
 * @param {string[]} all
 * @returns {Child}
 */
export function names(all) {
  const parts = all.length > 4 ? [...all.slice(0, 3).map(name), `${all.length - 3} more`] : all.map(name);
  return parts.map((part, index) => [index === 0 ? "" : index === parts.length - 1 ? " and " : ", ", part]);
}

/** @param {string} client */
export const clientLink = (client) => h("a", { class: "quiet", href: to("clients", { client }) }, name(client));

/**
 * @param {string} label
 * @param {string} id
 */
export const nodeLink = (label, id) => h("a", { class: "quiet", href: to("node", { node: id }) }, name(label));

/**
 * Shows a node's text, in which backticks mark monospace.
 * @param {string} text
 */
export const prose = (text) => text.split("`").map((part, index) => (index % 2 ? h("code", part) : part));

/**
 * Shows a remark with a coloured rule.
 * @param {string} tone
 * @param {...Child} children
 */
export const note = (tone, ...children) => h("p", { class: `note note-${tone}` }, children);

/** @param {...Child} children */
export const hint = (...children) => h("p", { class: "hint" }, children);

/**
 * Shows why a request failed, if it did.
 * @param {Error | null} failure
 */
export const problem = (failure) => failure && note("down", prose(capital(failure.message)));

/**
 * Names the nodes that did not answer.
 * @param {import("../core/types.js").Unreachable[] | undefined} unreachable
 * @param {string} things The rows that are missing, in the plural.
 */
export function missing(unreachable, things) {
  if (!unreachable?.length) return null;
  const reasons = [...new Set(unreachable.map((node) => node.reason))].join("; ");
  const rest = ` did not respond, ${unreachable.length === 1 ? "its" : "their"} ${things} are missing `;
  return note("warn", names(unreachable.map((node) => node.name)), rest, h("span", { class: "ink2" }, `(${reasons})`));
}

/**
 * The sentence with which a page answers.
 * @param {...Child} children
 */
export const sentence = (...children) => h("h1", { tabindex: -1 }, children);

/**
 * Shows a text with the searched part in bold, in any letter case.
 * @param {string} text
 * @param {string} part
 * @returns {Child}
 */
export function highlighted(text, part) {
  const start = part ? text.toLowerCase().indexOf(part.toLowerCase()) : -1;
  const end = start + part.length;
  return start < 0 ? text : [text.slice(0, start), h("strong", text.slice(start, end)), text.slice(end)];
}
