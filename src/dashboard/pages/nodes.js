// The page Nodes: each node's program, machine and listeners, a backup, and the doctor.

import { Failure, get, getBytes, post, sleep } from "../core/api.js";
import { h, show } from "../core/dom.js";
import { onFlock } from "../core/flock.js";
import { bytes, capital, count, number } from "../core/format.js";
import { isServing, summaries } from "../core/nodes.js";
import { action, button, facts, heading } from "../parts/controls.js";
import { ask, tell } from "../parts/dialogs.js";
import { marked } from "../parts/marks.js";
import { hint, missing, name, names, nodeLink, note, problem, prose, sentence } from "../parts/text.js";
import { listenerTable, vitalFacts, watchVitals } from "../parts/vitals.js";

/** @import { Vitals } from "../parts/vitals.js" */
/** @typedef {{severity: string, node: string, text: string, remedy: string}} Finding */

/**
 * Has the node write an archive, and saves it.
 * @param {"backup" | "doctor"} kind
 * @param {string} extension
 * @param {import("../parts/dialogs.js").Progress} progress
 */
async function download(kind, extension, progress) {
  /** @type {{id: string, bytes: number | null, error: string | null, warnings: string[]}} */
  let archive = await post("archives", { kind });
  while (archive.bytes === null) {
    if (archive.error) throw new Failure(409, archive.error);
    progress("The node is writing the file…");
    await sleep(300);
    archive = await get(`archives/${archive.id}`);
  }
  let file = new Blob();
  while (file.size < archive.bytes) {
    progress(`${bytes(file.size)} of ${bytes(archive.bytes)} have arrived…`);
    file = new Blob([file, await getBytes(`archives/${archive.id}/file`, { offset: file.size })]);
  }
  const time = new Date().toISOString().slice(0, 19).replaceAll(":", "");
  const link = h("a", { href: URL.createObjectURL(file), download: `flockmq-${kind}-${time}Z.${extension}` });
  link.click();
  URL.revokeObjectURL(link.href);
  if (archive.warnings.length)
    tell(
      "The file may lack data",
      archive.warnings.map((text) => note("warn", capital(text))),
    );
  return [name(link.download), ` has ${bytes(file.size)}.`];
}

const backUp = () =>
  ask({
    title: "Download a backup",
    text: prose(
      "The file contains the sessions, messages, users, rules, keys and bans of all nodes, with payloads and password hashes. `flockmq backup restore` reads it.",
    ),
    verb: "Download",
    run: (_values, progress) => download("backup", "backup", progress),
  });

const bundle = () =>
  ask({
    title: "Download a support bundle",
    text: "The archive is for a bug report. It contains the names, addresses, paths and settings of the nodes, but no secrets or payloads.",
    verb: "Download",
    run: (_values, progress) => download("doctor", "tar.gz", progress),
  });

function runDoctor() {
  const result = h("div", { class: "stack", role: "status" }, hint("The nodes are running their checks…"));
  tell("The doctor's findings", result);
  /** @type {Record<string, string>} */
  const tones = { critical: "down", warning: "warn" };
  get("doctor").then(
    (/** @type {{findings: Finding[], passed: Finding[]}} */ { findings, passed }) =>
      show(
        result,
        hint(`${count(passed.length, "check has", "checks have")} passed.`),
        findings.map(({ severity, node, text, remedy }) =>
          note(
            tones[severity] ?? "live",
            h("strong", severity, node && [" at ", name(node)], ": "),
            prose(text),
            " ",
            h("span", { class: "ink2" }, prose(remedy)),
          ),
        ),
      ),
    (error) => show(result, problem(error)),
  );
}

/** @param {Vitals[]} nodes */
function verdict(nodes) {
  const versions = [...new Set(nodes.map(({ version }) => version))];
  return [
    count(nodes.length, "node runs", "nodes run"),
    versions.length > 1 ? " the versions " : " version ",
    names(versions),
    ".",
  ];
}

/** @type {import("../main.js").Page["mount"]} */
export function mount(root, signal) {
  const [top, body] = [h("div", { class: "sky stack" }), h("div", { class: "paper stack" })];
  const vitals = watchVitals(signal, render);

  function render() {
    const { value, failure } = vitals;
    const actions = [button("Run the doctor", runDoctor), action("Support bundle…", bundle), action("Backup…", backUp)];
    const said = h(
      "div",
      sentence(value ? verdict(value.nodes) : "Nodes"),
      hint("Choose a node for its charts, or to drain it."),
    );
    show(
      top,
      h("div", { class: "title" }, said, h("div", { class: "actions" }, actions)),
      problem(failure),
      missing(value?.unreachable, "figures"),
    );
    const rows = summaries().map((node) => {
      const own = value?.nodes.find(({ node_id: id }) => id === node.id);
      const clients = isServing(node) ? number(node.clients ?? 0) : "–";
      const head = h("div", h("h2", nodeLink(node.name, node.id)), marked(node.state));
      return h("li", { "data-key": node.id }, head, facts([["Clients", clients], ...(own ? vitalFacts(own) : [])]));
    });
    show(
      body,
      h("ul", { class: "node-rows", "aria-label": "Nodes" }, rows),
      h("section", heading("Listeners"), listenerTable(value?.nodes)),
    );
  }

  root.append(top, body);
  onFlock(signal, render);
  render();
}
