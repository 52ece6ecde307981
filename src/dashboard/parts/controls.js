// Builds the buttons, fields, tabs and tables of all pages.

import { amend, here, onAddress, parameter } from "../core/address.js";
import { classes, h } from "../core/dom.js";
import { flock } from "../core/flock.js";
import { capital } from "../core/format.js";
import { toast } from "./dialogs.js";

/** @import { Attributes, Child } from "../core/dom.js" */

const TYPING_PAUSE_MS = 180;

/**
 * @param {Child} label
 * @param {() => unknown} pressed
 * @param {string} [kind] `main`, `danger` or `small`.
 */
export const button = (label, pressed, kind) =>
  h("button", { type: "button", class: classes("button", kind), onclick: () => pressed() }, label);

/**
 * A button that changes something. For a viewer it is disabled but can be focused, and gives the reason.
 * @param {Child} label
 * @param {() => unknown} pressed
 * @param {string} [kind]
 */
export function action(label, pressed, kind) {
  if (flock.rights.may_change) return button(label, pressed, kind);
  const reason = capital(flock.rights.reason ?? "not allowed");
  const disabled = button(label, () => toast(reason), kind);
  disabled.setAttribute("aria-disabled", "true");
  disabled.title = reason;
  return disabled;
}

/**
 * A text field that mirrors a parameter of the address.
 * @param {AbortSignal} signal
 * @param {string} key The parameter.
 * @param {Attributes} attributes
 * @param {string[]} [resets] The parameters that typing clears.
 */
export function field(signal, key, attributes, resets = []) {
  let timer = 0;
  const commit = () => {
    clearTimeout(timer);
    if (signal.aborted || input.value === parameter(key)) return;
    amend({ ...Object.fromEntries(resets.map((name) => [name, null])), [key]: input.value });
  };
  const input = h("input", {
    type: "text",
    spellcheck: "false",
    autocapitalize: "off",
    autocomplete: "off",
    ...attributes,
    oninput: () => {
      clearTimeout(timer);
      timer = window.setTimeout(commit, TYPING_PAUSE_MS);
    },
    onchange: commit,
  });
  const mirror = () => (input.value = parameter(key));
  onAddress(signal, [key], mirror);
  mirror();
  return input;
}

/**
 * A choice that mirrors a parameter of the address.
 * @param {AbortSignal} signal
 * @param {string} key
 * @param {string} label
 * @param {[string, string][]} options Values and their words. The empty value is the default.
 */
export function choice(signal, key, label, options) {
  const select = h(
    "select",
    { "aria-label": label, onchange: () => amend({ [key]: select.value }) },
    options.map(([value, word]) => h("option", { value }, word)),
  );
  const mirror = () => (select.value = options.some(([value]) => value === parameter(key)) ? parameter(key) : "");
  onAddress(signal, [key], mirror);
  mirror();
  return select;
}

/**
 * Links that set one parameter.
 * @param {string} key
 * @param {[string, Child][]} options
 */
export const tabs = (key, options) =>
  h(
    "div",
    { class: "tabs" },
    options.map(([value, label]) =>
      h("a", { href: here({ [key]: value, after: null }), "aria-current": parameter(key) === value }, label),
    ),
  );

/**
 * Links to the first and the next page of a list.
 * @param {string | null | undefined} next
 */
export const pager = (next) =>
  h(
    "div",
    { class: "pager" },
    parameter("after") && h("a", { href: here({ after: null }) }, "‹ First page"),
    next && h("a", { href: here({ after: next }) }, "Next page ›"),
  );

/**
 * Shows a table. Rows of `null` stand for an answer that has not come yet, and show only their lines.
 * @param {string} label
 * @param {[Child, string?][]} columns Heading and classes: `right`, `wrap`, `wide-only`, and widths such as `w2`.
 * @param {Child[][] | null | undefined} rows
 * @param {Child} [empty] The text for a table without rows.
 */
export function table(label, columns, rows, empty) {
  if (rows?.length === 0 && empty) return h("p", { class: "hint empty" }, empty);
  const cells = (/** @type {Child[]} */ row) => columns.map(([, kind], index) => h("td", { class: kind }, row[index]));
  return h(
    "table",
    { "aria-label": label, "aria-busy": !rows },
    h(
      "thead",
      h(
        "tr",
        columns.map(([heading, kind]) => h("th", { class: kind, scope: "col" }, heading)),
      ),
    ),
    h(
      "tbody",
      (rows ?? [[], [], []]).map((row) => h("tr", cells(row))),
    ),
  );
}

/**
 * Shows labelled values side by side.
 * @param {[string, Child][]} pairs
 */
export const facts = (pairs) =>
  h(
    "dl",
    { class: "facts" },
    pairs.map(([label, value]) => h("div", h("dt", label), h("dd", value))),
  );

/**
 * A section's heading, with an optional remark or control at its right.
 * @param {Child} title
 * @param {Child} [aside]
 */
export const heading = (title, aside) => h("div", { class: "heading" }, h("h2", title), aside && h("div", aside));

/**
 * A small bar that shows a share.
 * @param {number} share From 0 to 1.
 * @param {string} tone
 */
export const meter = (share, tone) =>
  h("span", { class: `meter ${tone}` }, h("span", { style: { width: `${Math.min(100, share * 100).toFixed(1)}%` } }));
