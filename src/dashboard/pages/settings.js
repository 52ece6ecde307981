// The page Settings: the configuration in force, the keys in which nodes differ, and the log levels.

import { onAddress, parameter } from "../core/address.js";
import { get, post, remove } from "../core/api.js";
import { h, show } from "../core/dom.js";
import { count, duration, number } from "../core/format.js";
import { declared, schema } from "../core/schema.js";
import { watch } from "../core/watch.js";
import { lasting } from "../parts/changes.js";
import { action, field, heading, table, tabs } from "../parts/controls.js";
import { ask } from "../parts/dialogs.js";
import { marked } from "../parts/marks.js";
import { hint, missing, name, names, note, problem, sentence } from "../parts/text.js";
import { loadManaged, managedSection } from "./settings_cluster.js";

/** @import { Unreachable } from "../core/types.js" */
/** @typedef {{nodes: {node: string, settings: {key: string, value: string, from: string}[], needs_restart: string[]}[], name: string, unreachable: Unreachable[], keys: import("../core/schema.js").Schema}} Configuration */
/** @typedef {{module: string | null, level: string, seconds_left: number | null}} Override */
/** @typedef {{nodes: {node: string, configured: string, file: string | null, overrides: Override[]}[], modules: string[]}} Logs */

const LEVELS = ["off", "error", "warn", "info", "debug", "trace"];

/**
 * Lists each key with its values, and the nodes that have each value.
 * @param {Configuration} configuration
 */
function compare({ nodes, keys: declarations }) {
  const byNode = nodes.map(({ node, settings }) => ({
    node,
    settings: new Map(settings.map((setting) => [setting.key, setting])),
  }));
  const keys = [...new Set(byNode.flatMap(({ settings }) => [...settings.keys()]))];
  return keys.map((key) => {
    /** @type {Map<string, string[]>} */
    const values = new Map();
    for (const { node, settings } of byNode) {
      const value = settings.get(key)?.value ?? "not set";
      values.set(value, [...(values.get(value) ?? []), node]);
    }
    const sources = [...new Set(byNode.flatMap(({ settings }) => settings.get(key)?.from ?? []))];
    return {
      key,
      values,
      sources,
      differs: values.size > 1 && declared(declarations, key)?.["x-scope"] !== "node",
      isSet: sources.some((from) => !/^(default|chosen for this machine)/.test(from)),
    };
  });
}

/** @param {ReturnType<typeof compare>[0]} setting */
const settingRow = ({ key, values, sources, differs }) => [
  h("span", { class: differs ? "differs" : null }, name(key)),
  [...values].map(([value, nodes]) =>
    h("div", name(value), values.size > 1 && h("span", { class: "ink2" }, " at ", names(nodes))),
  ),
  differs ? marked("warning", "differs") : values.size > 1 && h("span", { class: "ink2" }, "varies by node"),
  h("span", { title: sources.join(", ") }, [...new Set(sources.map((from) => from.replace(/^.*\//, "")))].join(", ")),
];

/**
 * @param {string[]} modules
 * @param {() => unknown} done
 */
const setLevel = (modules, done) =>
  ask({
    title: "Change the log level",
    text: "The level applies to all nodes until it expires, or until a reset or a restart.",
    fields: [
      { name: "level", label: "Level", value: "debug", options: LEVELS.map((level) => [level, level]) },
      { name: "module", label: "Module", options: ["", ...modules].map((module) => [module, module || "all modules"]) },
      {
        name: "seconds",
        label: "Duration",
        value: "600",
        options: [
          ["600", "10 min"],
          ["3600", "1 hour"],
          ["", "until reset"],
        ],
      },
    ],
    verb: "Set level",
    async run({ level, module, seconds }) {
      const { unreachable } = await post("log", { level, ...(module && { module }), ...lasting(seconds) });
      done();
      return [
        "The log level is set.",
        unreachable.length > 0 && ` ${count(unreachable.length, "node")} did not respond.`,
      ];
    },
  });

/** @param {() => unknown} done */
const resetLevels = (done) =>
  ask({
    title: "Reset the log levels?",
    text: "All nodes return to their configured level.",
    verb: "Reset",
    run: async () => void (await remove("log"), done()),
  });

/**
 * @param {string} node
 * @param {() => unknown} done
 */
const reload = (node, done) =>
  ask({
    title: ["Reload the configuration of ", name(node), "?"],
    text: "The node reads its files again. If they are invalid, nothing changes.",
    verb: "Reload",
    async run() {
      const { applied, needs_restart: needsRestart } = await post("reload", {});
      done();
      return `${count(applied.length, "key")} applied, ${number(needsRestart.length)} waiting for a restart.`;
    },
  });

/**
 * @param {Logs | null} logs
 * @param {() => unknown} done
 */
function logSection(logs, done) {
  const override = (/** @type {Override} */ { module, level, seconds_left: left }) =>
    h(
      "div",
      name(level),
      " for ",
      module ? name(module) : "all modules",
      left !== null && `, another ${duration(left)}`,
    );
  const rows = logs?.nodes.map(({ node, configured, file, overrides }) => [
    name(node),
    name(configured),
    overrides.length ? overrides.map(override) : "–",
    file ? name(file) : "–",
  ]);
  const actions = h(
    "div",
    { class: "actions" },
    logs?.nodes.some(({ overrides }) => overrides.length > 0) && action("Reset…", () => resetLevels(done)),
    action("Change level…", () => setLevel(logs?.modules ?? [], done)),
  );
  return [
    heading("Log levels", actions),
    table(
      "Log levels",
      [
        ["Node", "w2"],
        ["Configured", "w2"],
        ["Override", "wrap"],
        ["File", "wide-only"],
      ],
      rows,
    ),
  ];
}

/** @type {import("../main.js").Page["mount"]} */
export function mount(root, signal) {
  const [top, log, views, list] = [h("div", { class: "sky stack" }), h("section"), h("div"), h("div")];
  /** @returns {Promise<Configuration>} */
  const load = async () => ({ ...(await get("config")), keys: await schema() });
  const configuration = watch(signal, 10_000, load, render);
  const cluster = h("section", { class: "stack" });
  const managed = watch(signal, 5000, loadManaged, render);
  const changed = () => Promise.all([managed.refresh(), configuration.refresh()]);
  const logs = watch(signal, 3000, () => /** @type {Promise<Logs>} */ (get("log")), render);

  function render() {
    const { value, failure } = configuration;
    const all = value ? compare(value) : [];
    const differing = all.filter(({ differs }) => differs);
    const nodes = value?.nodes.length ?? 0;
    const alike =
      nodes === 1
        ? `${count(all.length, "setting is", "settings are")} in effect.`
        : `All ${nodes} nodes have the same settings.`;
    const said = differing.length
      ? [
          "The nodes differ in ",
          differing.length === 1 ? name(differing[0].key) : count(differing.length, "setting"),
          ".",
        ]
      : alike;
    const waiting = value?.nodes.filter((node) => node.needs_restart.length > 0) ?? [];
    show(
      top,
      h(
        "div",
        { class: "title" },
        h(
          "div",
          sentence(value ? said : "Settings"),
          hint("Names, addresses and directories differ by design, and are not compared. Secrets are not shown."),
        ),
        value && action("Reload…", () => reload(value.name, configuration.refresh)),
      ),
      waiting.map(({ node, needs_restart: keys }) =>
        note("warn", name(node), " needs a restart for ", names(keys), "."),
      ),
      problem(failure),
      missing(value?.unreachable, "settings"),
    );
    show(cluster, managedSection(managed.value, changed), problem(managed.failure));
    show(log, logSection(logs.value, logs.refresh), problem(logs.failure));
    const set = all.filter(({ isSet }) => isSet);
    show(
      views,
      tabs("show", [
        ["", `All ${all.length}`],
        ["differ", `Differ ${differing.length}`],
        ["set", `Not default ${set.length}`],
      ]),
    );
    const shown = (parameter("show") === "differ" ? differing : parameter("show") === "set" ? set : all).filter(
      ({ key }) => key.includes(parameter("find")),
    );
    const rows = value && shown.toSorted((a, b) => Number(b.differs) - Number(a.differs)).map(settingRow);
    show(
      list,
      table(
        "Settings",
        [
          ["Key", "wrap"],
          ["Value", "wrap"],
          ["Nodes", "w2 wide-only"],
          ["From", "ink2 wide-only"],
        ],
        rows,
        "No key matches.",
      ),
    );
  }

  const search = field(signal, "find", { placeholder: "Part of a key", "aria-label": "Find a key" });
  root.append(
    top,
    h(
      "div",
      { class: "paper stack" },
      cluster,
      log,
      heading("Effective configuration"),
      h("div", { class: "filters" }, search, views),
      list,
    ),
  );
  onAddress(signal, [], render);
  render();
}
