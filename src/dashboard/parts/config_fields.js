// Builds the fields of one section of the configuration from its schema.

import { h } from "../core/dom.js";
import { takes, textOf, valueOf } from "../core/schema.js";
import { button } from "./controls.js";
import { prose } from "./text.js";

/** @import { Schema, Table } from "../core/schema.js" */

/** The keys that are shown at once, in this order. The others are folded away. */
const MAIN = `name type servers url jwks_url secret client_id user password source when target sql fields body query
  bind_dn base_dn path max_age max_bytes max_message_rate max_byte_rate max_packet_size max_keep_alive max_inflight
  max_queue max_queue_bytes max_subscriptions`.split(/\s+/);
/** Keys of `MAIN` that few bridges need. */
const RARE_IN_BRIDGES = /^(max_|when$)/;

let fieldCount = 0;

/**
 * @param {string} name
 * @param {Schema} key
 * @param {unknown} value
 */
function field(name, key, value) {
  const [id, text] = [`key-${++fieldCount}`, textOf(value)];
  const options = key.enum ?? (takes(key, "boolean") ? ["true", "false"] : null);
  const example = "default" in key ? textOf(key.default) : `e.g. ${textOf(key.examples?.[0])}`;
  const common = { id, name, "aria-describedby": `${id}-help` };
  const typed = {
    ...common,
    placeholder: key["x-secret"] ? null : example,
    spellcheck: "false",
    autocapitalize: "off",
  };
  const isLong = takes(key, "array") || takes(key, "object") || /sql|query/.test(name) || text.includes("\n");
  const input = options
    ? h(
        "select",
        common,
        [...(name === "type" ? [] : [""]), ...new Set([...options, ...(text ? [text] : [])])].map((option) =>
          h("option", { value: option, selected: option === text }, option || "not set"),
        ),
      )
    : isLong
      ? h("textarea", { ...typed, rows: 2 }, new Text(text))
      : h("input", {
          ...typed,
          type: key["x-secret"] ? "password" : "text",
          value: text,
          autocomplete: "new-password",
        });
  const help = h("small", { id: `${id}-help` }, prose(key.description?.replaceAll("\n", " ") ?? ""));
  // A field that was not edited keeps its exact value.
  const initial = input.value;
  const read = () =>
    value !== undefined && input.value === initial ? value : input.value ? valueOf(name, key, input.value) : undefined;
  return { name, key, input, read, element: h("div", { class: "field" }, h("label", { for: id }, name), input, help) };
}

/**
 * The fields of a table. `filter` hides those that belong to another type, and `read` leaves them out.
 * @param {Schema} section
 * @param {Table} values
 * @param {(key: Schema) => boolean} [isOffered]
 */
export function fieldSet(section, values, isOffered = () => true) {
  const keys = section.properties ?? {};
  const names = (section["x-order"] ?? []).filter((name) => isOffered(keys[name]));
  const fields = names.map((name) => field(name, keys[name], values[name]));
  const isMain = (/** @type {{name: string}} */ { name }) =>
    name in values || (MAIN.includes(name) && !("workers" in keys && RARE_IN_BRIDGES.test(name)));
  const rank = (/** @type {{name: string}} */ { name }) => MAIN.indexOf(name) + 1 || MAIN.length + 1;
  const main = (fields.length <= 8 ? fields : fields.filter(isMain)).toSorted((a, b) => rank(a) - rank(b));
  const rest = fields.filter((it) => !main.includes(it));
  const grid = (/** @type {typeof fields} */ some) =>
    h(
      "div",
      { class: "fields" },
      some.map((it) => it.element),
    );
  return {
    fields,
    elements: [
      main.length > 0 && grid(main),
      rest.length > 0 && h("details", h("summary", "More settings"), grid(rest)),
    ],
    /** @param {string} type */
    filter(type) {
      for (const { key, element } of fields) element.hidden = !(key["x-types"]?.includes(type) ?? true);
    },
    /** @returns {Table} */
    read: () =>
      Object.fromEntries(
        fields
          .filter(({ element }) => !element.hidden)
          .map(({ name, read }) => [name, read()])
          .filter(([, value]) => value !== undefined),
      ),
  };
}

/**
 * The rules of a bridge in one direction, with buttons that add and remove one.
 * @param {string} title
 * @param {Schema} section
 * @param {Table[]} values
 * @param {() => string} type The bridge's type.
 */
export function ruleList(title, section, values, type) {
  /** @type {Set<ReturnType<typeof fieldSet>>} */
  const rules = new Set();
  const list = h("div", { class: "stack" });
  const add = (/** @type {Table} */ rule) => {
    const set = fieldSet(section, rule);
    const remove = button("Remove this rule", () => (rules.delete(set), box.remove()), "small");
    const box = h("fieldset", h("legend", `${title} rule`), set.elements, remove);
    set.filter(type());
    rules.add(set);
    list.append(box);
  };
  values.forEach(add);
  const more = button(`Add an ${title.toLowerCase()} rule`, () => add({}), "small");
  const element = h("div", { class: "stack" }, list, h("div", more));
  return {
    element,
    filter() {
      element.hidden = !(section.properties?.source["x-types"]?.includes(type()) ?? true);
      for (const rule of rules) rule.filter(type());
    },
    read: () => (element.hidden ? [] : [...rules].map((rule) => rule.read())),
  };
}
