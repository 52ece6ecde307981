// Holds the forms for the cluster configuration: bridges, webhooks, streams, identity sources and limits.

import { failureOf, follow, get, post, sleep } from "../core/api.js";
import { h, show } from "../core/dom.js";
import { declared, schema, toml } from "../core/schema.js";
import { review } from "./config_changes.js";
import { fieldSet, ruleList } from "./config_fields.js";
import { button } from "./controls.js";
import { open, tell } from "./dialogs.js";
import { marked } from "./marks.js";
import { hint, name, problem, prose } from "./text.js";

/** @import { Child } from "../core/dom.js" */
/** @import { Table } from "../core/schema.js" */
/** @typedef {{key: string, value: any}} Entry */
/** @typedef {{steps: {server: string | null, step: string, error: string | null}[], record: string[]}} TestReport */

/** The named sections, each with the noun for one entry. @type {Record<string, string>} */
export const NOUNS = {
  bridge: "bridge",
  webhook: "webhook",
  stream: "stream",
  "auth.source": "auth source",
  rate_limit: "rate limit",
};
const LIMIT_SECTIONS = ["mqtt", "sessions", "retained", "delayed", "flapping"];
const SAMPLE_BYTES_MAX = 16_384;
const SAMPLE_WAIT_MS = 4000;

/** The entries of the cluster configuration. @returns {Promise<Entry[]>} */
export const entries = async () => (await get("config/export")).entries;

/**
 * Opens a wide dialog. Each tool is a button that shows its result below the fields.
 * @param {Child} title
 * @param {Child} contents
 * @param {Record<string, () => Promise<Child>>} tools
 * @param {(close: () => void) => Promise<unknown>} submit
 */
function openForm(title, contents, tools, submit) {
  const outcome = h("div", { role: "status", class: "stack" });
  const attempt = async (/** @type {() => Promise<Child>} */ work) => {
    show(outcome, hint("Loading…"));
    show(outcome, await work().catch((error) => problem(failureOf(error))));
    outcome.scrollIntoView({ block: "nearest" });
  };
  const onsubmit = (/** @type {Event} */ event) => {
    event.preventDefault();
    void attempt(async () => void (await submit(() => dialog.close())));
  };
  const buttons = h(
    "div",
    { class: "buttons" },
    Object.entries(tools).map(([label, work]) => button(label, () => attempt(work))),
    button("Cancel", () => dialog.close()),
    h("button", { class: "button main" }, "Review…"),
  );
  const dialog = open(title, h("form", { onsubmit }, h("div", { class: "scrolls stack" }, contents, outcome), buttons));
  dialog.classList.add("form");
}

/** @param {TestReport} report */
const steps = (report) =>
  report.steps.map(({ server, step, error }) =>
    h("p", marked(error ? "down" : "healthy", step), server && [" ", name(server)], error && [": ", prose(error)]),
  );

/**
 * Finds a whole message of text that matches a filter: the next one to be published, or else a retained one.
 * @param {string} filter
 * @returns {Promise<{topic: string, payload: string} | undefined>}
 */
async function realMessage(filter) {
  const isUsable = (/** @type {Table} */ it) => typeof it.payload === "string" && !it.payload_truncated;
  const [query, stream] = [{ filter, payload: SAMPLE_BYTES_MAX }, new AbortController()];
  const next = new Promise((resolve, reject) => {
    void follow("live", query, stream.signal, (kind, it) => kind === "message" && isUsable(it) && resolve(it), reject);
  });
  const live = await Promise.race([next, sleep(SAMPLE_WAIT_MS)]).finally(() => stream.abort());
  return live ?? (await get("retained", { ...query, limit: 20 })).retained.find(isUsable);
}

/** The fields of the message on which templates are previewed. */
function sampleFields() {
  const [topic, payload] = [h("input", { type: "text", spellcheck: "false" }), h("textarea", { rows: 2 })];
  const labels = [h("label", h("span", "Sample topic"), topic), h("label", h("span", "Sample payload"), payload)];
  const about = hint(prose("Leave these empty to preview a real message that matches `source`."));
  return {
    element: h("fieldset", h("legend", "Preview"), about, h("div", { class: "fields" }, labels)),
    /** @param {string | undefined} filter */
    async read(filter) {
      if (!topic.value) {
        const found = await realMessage(filter ?? "#");
        if (!found) throw new Error("no live or retained message matches `source`: enter a sample topic and payload");
        [topic.value, payload.value] = [found.topic, found.payload];
      }
      return { topic: topic.value, payload: payload.value };
    },
  };
}

/**
 * @param {string} section
 * @param {string | null} entry The name of an existing entry.
 * @param {Table} preset
 * @param {() => unknown} done
 */
async function entryForm(section, entry, preset, done) {
  const [root, all] = await Promise.all([schema(), entries()]);
  const keys = declared(root, section) ?? {};
  const values = all.find(({ key }) => key === `${section}.${entry}`)?.value ?? preset;
  const set = fieldSet(keys, values);
  const input = (/** @type {string} */ wanted) => set.fields.find((it) => it.name === wanted)?.input;
  const type = () => input("type")?.value ?? section;
  const lists = Object.entries(section === "bridge" ? { out: "Outgoing", in: "Incoming" } : {}).map(([key, title]) => {
    const rules = values[key] ?? (key === "out" && entry === null ? [{}] : []);
    return { key, ...ruleList(title, declared(keys, key) ?? {}, rules, type) };
  });
  const filter = () => (set.filter(type()), lists.forEach((list) => list.filter()));
  input("type")?.addEventListener("change", filter);
  filter();
  input("name")?.toggleAttribute(entry === null ? "required" : "readonly", true);

  const read = () => {
    const value = set.read();
    for (const list of lists) if (list.read().length > 0) value[list.key] = list.read();
    const key = `${section}.${entry ?? value.name ?? "new"}`;
    if (entry === null && all.some((it) => it.key === key)) throw new Error(`\`${value.name}\` already exists`);
    return { table: value, body: { key, value: toml(value) } };
  };
  const sample = ["bridge", "webhook"].includes(section) ? sampleFields() : null;
  /** @type {Record<string, () => Promise<Child>>} */
  const tools = {};
  if (sample || section === "auth.source") {
    tools["Test connection"] = async () => steps(await post("config/test", read().body));
  }
  if (sample) {
    tools.Preview = async () => {
      const { table, body } = read();
      const message = await sample.read(table.source ?? table.out?.[0]?.source);
      /** @type {TestReport} */
      const report = await post("config/test", { ...body, ...message, connect: false });
      const failed = steps({ ...report, steps: report.steps.filter((step) => step.error) });
      const record = h("pre", { class: "payload", tabindex: 0 }, new Text(report.record.join("\n")));
      return [failed, report.record.length > 0 && [hint("The target would receive:"), record]];
    };
  }
  const title =
    entry === null ? `Add ${/^[aeiou]/.test(NOUNS[section]) ? "an" : "a"} ${NOUNS[section]}` : ["Edit ", name(entry)];
  openForm(title, [set.elements, lists.map((list) => list.element), sample?.element], tools, (close) =>
    review({ title: "Apply this change?", path: "set", body: read().body, done: () => (close(), done()) }),
  );
}

/** @param {() => unknown} done */
async function limitsForm(done) {
  const [root, all] = await Promise.all([schema(), entries()]);
  const sets = LIMIT_SECTIONS.map((section) => {
    const own = all.filter(({ key }) => key.startsWith(`${section}.`));
    const before = Object.fromEntries(own.map(({ key, value }) => [key.slice(section.length + 1), value]));
    return { section, ...fieldSet(declared(root, section) ?? {}, before, (key) => key["x-managed"] === true) };
  }).filter(({ fields }) => fields.length > 0);
  const boxes = sets.map(({ section, elements }) => h("fieldset", h("legend", `[${section}]`), elements));
  const about = hint("An empty field leaves the limit to each node's file, or to its default.");
  openForm("Edit the limits", [about, boxes], {}, (close) => {
    const lines = sets.flatMap(({ section, read }) =>
      Object.entries(read()).map(([key, value]) => `${section}.${key} = ${toml(value)}`),
    );
    const body = { toml: lines.join("\n"), file: "the limits form", prune_sections: LIMIT_SECTIONS };
    return review({ title: "Apply this change?", path: "apply", body, done: () => (close(), done()) });
  });
}

const refused = (/** @type {unknown} */ error) => tell("The form cannot be opened.", problem(failureOf(error)));

/** @type {(section: string, done: () => unknown, preset?: Table) => unknown} */
export const addEntry = (section, done, preset = {}) => entryForm(section, null, preset, done).catch(refused);

/** @type {(section: string, entry: string, done: () => unknown) => unknown} */
export const editEntry = (section, entry, done) => entryForm(section, entry, {}, done).catch(refused);

/** @param {() => unknown} done */
export const editLimits = (done) => limitsForm(done).catch(refused);
