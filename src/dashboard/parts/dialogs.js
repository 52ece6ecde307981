// Asks before a change, and reports its outcome.

import { failureOf } from "../core/api.js";
import { classes, h, show } from "../core/dom.js";
import { problem, prose } from "./text.js";

/** @import { Child } from "../core/dom.js" */

/**
 * @typedef {object} Field
 * @property {string} name
 * @property {string} label
 * @property {"text" | "password" | "checkbox" | "textarea" | "file"} [type]
 * @property {[string, string][]} [options] Values and their words, for a choice.
 * @property {string} [value]
 * @property {string} [example]
 * @property {boolean} [required]
 * @property {string} [folded] The title of the closed section in which the field stands.
 */

/** Shows how far a long change has come. Throws once the dialog is closed, which ends the change. @typedef {(text: string) => void} Progress */

const TOAST_MS = 8000;
let toastTimer = 0;

/** The live region in which outcomes appear. */
export const toasts = h("div", { class: "toast", role: "status" });

/** @param {Child} message */
export function toast(message) {
  toasts.replaceChildren(h("p", typeof message === "string" ? prose(message) : message));
  clearTimeout(toastTimer);
  toastTimer = window.setTimeout(() => toasts.replaceChildren(), TOAST_MS);
}

/**
 * Opens a modal dialog, which Esc closes.
 * @param {Child} title
 * @param {...Child} children
 */
export function open(title, ...children) {
  const id = `dialog-${document.querySelectorAll("dialog").length}`;
  const dialog = h(
    "dialog",
    { "aria-labelledby": id, onclose: () => dialog.remove() },
    h("h2", { id }, title),
    children,
  );
  document.body.append(dialog);
  dialog.showModal();
  return dialog;
}

/**
 * Opens a dialog that only informs.
 * @param {Child} title
 * @param {...Child} children
 */
export function tell(title, ...children) {
  const close = h("button", { type: "button", class: "button", onclick: () => dialog.close() }, "Close");
  const dialog = open(title, children, h("div", { class: "buttons" }, close));
  return dialog;
}

/** @param {Field} field */
function control({ name, label, type = "text", options, value = "", example, required, folded }) {
  if (type === "checkbox") {
    return h("label", { class: "check" }, h("input", { type, name, checked: value !== "" }), label);
  }
  const common = { name, required, placeholder: example, spellcheck: "false", autocapitalize: "off" };
  const choices = options?.map(([option, word]) => h("option", { value: option, selected: option === value }, word));
  const input = choices
    ? h("select", { name }, choices)
    : type === "textarea"
      ? h("textarea", { ...common, rows: folded ? 2 : 5 }, new Text(value))
      : h("input", { ...common, type, value, autocomplete: type === "password" ? "new-password" : "off" });
  return h("label", h("span", label), input);
}

/**
 * Asks for a confirmation and values, and makes the change. A failure stays in the dialog, beside the values.
 * @param {object} question
 * @param {Child} question.title
 * @param {Child} [question.text] The consequences of the change.
 * @param {Child} [question.contents] Shown above the fields.
 * @param {Field[]} [question.fields]
 * @param {string} question.verb The label of the confirming button.
 * @param {boolean} [question.danger]
 * @param {(values: Record<string, string>, progress: Progress, form: FormData) => Promise<Child | void>} question.run Returns the outcome to report.
 */
export function ask({ title, text, contents, fields = [], verb, danger, run }) {
  const outcome = h("div", { role: "alert" });
  const confirm = h("button", { class: classes("button main", danger && "danger") }, verb);
  const cancel = h("button", { type: "button", class: "button", onclick: () => dialog.close() }, "Cancel");
  /** @type {Progress} */
  const progress = (said) => {
    if (!dialog.open) throw new Error("cancelled");
    show(outcome, h("p", { class: "hint" }, said));
  };
  const onsubmit = async (/** @type {Event} */ event) => {
    event.preventDefault();
    confirm.disabled = true;
    try {
      const values = [...new FormData(form)].map(([name, value]) => [name, String(value)]);
      const message = await run(Object.fromEntries(values), progress, new FormData(form));
      dialog.close();
      if (message) toast(message);
    } catch (error) {
      show(outcome, problem(failureOf(error)));
      confirm.disabled = false;
    }
  };
  const [plain, folded] = [fields.filter((it) => !it.folded), fields.filter((it) => it.folded)];
  const section = folded.length > 0 && h("details", h("summary", folded[0].folded), folded.map(control));
  const form = h(
    "form",
    { onsubmit },
    contents,
    plain.map(control),
    section,
    outcome,
    h("div", { class: "buttons" }, cancel, confirm),
  );
  const dialog = open(title, text && h("p", { class: "hint" }, text), form);
}
