// The page of one node: its state, its drain or join with progress, and its lanes.

import { onAddress, parameter, to } from "../core/address.js";
import { h, show } from "../core/dom.js";
import { flock, onFlock } from "../core/flock.js";
import { capital, count, duration, figure, number, rate } from "../core/format.js";
import { isServing, isSilent, summaries } from "../core/nodes.js";
import { drain, forget, join } from "../parts/changes.js";
import { action, facts, meter } from "../parts/controls.js";
import { lanes } from "../parts/lanes.js";
import { marked } from "../parts/marks.js";
import { hint, name, note, prose, sentence } from "../parts/text.js";
import { listenerTable, vitalFacts, watchVitals } from "../parts/vitals.js";
import { drainProgress, whoIsBack } from "./flock_story.js";

/** @import { Child } from "../core/dom.js" */
/** @import { NodeSummary } from "../core/nodes.js" */

/** @param {NodeSummary[]} nodes */
const chosen = (nodes) => nodes.find((node) => [node.id, node.name].includes(parameter("node") || flock.ownId));

/**
 * @param {NodeSummary} node
 * @param {NodeSummary[]} nodes
 */
function verdict(node, nodes) {
  const { state, status } = node;
  if (state === "draining") return ` is draining: ${drainProgress(node)}`;
  if (state === "live") return ` is live, with ${count(node.clients ?? 0, "client")}.`;
  if (state === "down")
    return ` has been unresponsive for ${duration(status.seen_ms_ago / 1000)}. ${whoIsBack(nodes, [node])}`;
  if (state === "left") return ` left ${duration(status.state_for_ms / 1000)} ago.`;
  return ` has been ${state} for ${duration(status.state_for_ms / 1000)}.`;
}

/**
 * Shows the steps of a drain or a join.
 * @param {NodeSummary} node
 */
function progress({ state, status, drain: report, peak }) {
  /** @type {(label: string, isDone: boolean, rest: string) => [string, Child]} */
  const step = (label, isDone, rest) => [label, isDone ? marked("healthy", "done") : marked("waiting", rest)];
  /** @type {(label: string, rest: number) => [string, Child]} */
  const remains = (label, rest) => step(label, rest === 0, `${number(rest)} left`);
  const steps =
    state === "joining"
      ? [
          step("Known by gossip", true, ""),
          step("Link", status.link === "up", "opening"),
          remains("Routes", status.lag),
        ]
      : state === "draining" && report
        ? [
            remains("Clients", report.connections),
            remains("Sessions", report.sessions),
            remains("Delayed messages", report.delayed),
            remains("Forwarded messages", report.unacknowledged),
            remains("Retained messages", report.retained),
          ]
        : null;
  const share = report ? 1 - report.connections / Math.max(1, peak) : status.link === "up" ? 2 / 3 : 1 / 3;
  return steps && h("div", { class: "progress" }, facts(steps), meter(share, "move"));
}

/**
 * @param {NodeSummary} node
 * @param {NodeSummary[]} nodes
 */
function describe(node, nodes) {
  const { status } = node;
  const hasHeirs = nodes.some((other) => other !== node && other.state === "live");
  const alarms = flock.alarms?.alarms.filter((alarm) => alarm.node_id === node.id) ?? [];
  const actions = h(
    "div",
    { class: "actions" },
    status.self && flock.status?.cluster && action("Join a node…", join),
    node.state === "live" && hasHeirs && action("Drain…", () => drain(node), "danger"),
    (node.state === "down" || node.state === "left") && action("Forget it…", () => forget(node), "danger"),
  );
  const said = h("div", sentence(name(node.name), verdict(node, nodes)), status.reason && hint(capital(status.reason)));
  return [
    h("div", { class: "title" }, said, actions),
    alarms.map((alarm) =>
      note(alarm.severity === "critical" ? "down" : "warn", h("strong", prose(alarm.text)), " ", prose(alarm.remedy)),
    ),
    progress(node),
    facts([
      ["State", marked(node.state)],
      ["Received", isServing(node) ? rate(node.rate) : "–"],
      ["Cluster address", name(status.address || "–")],
      ["HTTP", name(status.http || "–")],
      ["Link", status.self ? "this node" : status.link],
      ["Routes", `${number(status.routes)}${status.digest_agrees || isSilent(node) ? "" : ", differ"}`],
      ["Route lag", figure(status.lag)],
      ["Unacknowledged", figure(status.unacked)],
    ]),
  ];
}

/** @type {import("../main.js").Page["mount"]} */
export function mount(root, signal) {
  const top = h("div", { class: "sky stack" });
  const vitals = watchVitals(signal, () => render());
  const render = () => {
    const nodes = summaries();
    const node = chosen(nodes);
    const own = vitals.value?.nodes.find(({ node_id: id }) => id === node?.id);
    show(
      top,
      h("a", { class: "back", href: to("nodes") }, "‹ Nodes"),
      node ? describe(node, nodes) : sentence("The cluster has no node ", name(parameter("node")), "."),
      own && h("div", { class: "vitals" }, facts(vitalFacts(own)), listenerTable([own])),
    );
  };
  root.append(top, ...lanes(signal, () => chosen(summaries())?.id ?? parameter("node")));
  onFlock(signal, render);
  onAddress(signal, ["node"], render);
  render();
}
