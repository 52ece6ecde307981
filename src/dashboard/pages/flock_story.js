// Tells in sentences whether all is well with the flock, and if not, what happened to its clients.

import { to } from "../core/address.js";
import { h } from "../core/dom.js";
import { flock } from "../core/flock.js";
import { count, duration, number, sum } from "../core/format.js";
import { isServing, isSilent, movedFrom } from "../core/nodes.js";
import { forget, join } from "../parts/changes.js";
import { action } from "../parts/controls.js";
import { hint, name, names, note, prose, sentence } from "../parts/text.js";

/** @import { NodeSummary } from "../core/nodes.js" */
/** @import { Status } from "../core/types.js" */

/** @param {NodeSummary} node */
const showNode = (node) =>
  h(
    "a",
    { class: "button main", href: to("node", { node: node.id }) },
    h("span", { class: "cut" }, "Show ", h("bdi", node.name)),
  );

/**
 * Tells how many clients of the silent nodes have connected elsewhere.
 * @param {NodeSummary[]} nodes
 * @param {NodeSummary[]} silent
 */
export function whoIsBack(nodes, silent) {
  const had = sum(silent.map((node) => node.clients));
  const back = Math.min(had, movedFrom(nodes, silent));
  if (had === 0) return "";
  if (back === had) return had === 1 ? "Its client has reconnected." : `All ${number(had)} clients have reconnected.`;
  if (back === 0) return `${count(had, "client has", "clients have")} not reconnected yet.`;
  if (back > 0.9 * had) return `All but ${count(had - back, "client")} have reconnected.`;
  return `${number(back)} of ${number(had)} clients have reconnected.`;
}

/**
 * Tells how far a drain has come, and estimates its end from the last five seconds.
 * @param {NodeSummary} node
 */
export function drainProgress(node) {
  const left = node.drain?.connections ?? node.clients ?? 0;
  if (left === 0) return `${count(node.drain?.sessions ?? 0, "session")} to hand over.`;
  const recent =
    flock.history?.nodes.find(({ id }) => id === node.id)?.connected.filter((value) => value !== null) ?? [];
  const perSecond = ((recent.at(-6) ?? left) - left) / 5;
  return `${count(left, "client")} to go${perSecond > 0 ? `, about ${duration(left / perSecond)}` : ""}.`;
}

/**
 * @param {NodeSummary[]} nodes
 * @param {NodeSummary[]} silent
 * @param {import("../core/dom.js").Child} facts
 */
function lossStory(nodes, silent, facts) {
  const members = nodes.filter((node) => node.state !== "left");
  const [first] = silent;
  const isOne = silent.length === 1;
  const isDown = silent.some((node) => node.state === "down");
  const kept = sum(silent.map((node) => node.status.unacked));
  const silence = duration(Math.min(...silent.map((node) => node.status.seen_ms_ago)) / 1000);
  const mayServe = isDown && silent.some((node) => node.clients) && movedFrom(nodes, silent) === 0;
  const who = names(silent.map((node) => node.name));
  return [
    isDown
      ? sentence(
          `${members.filter(isServing).length} of ${members.length} nodes live. `,
          h("span", whoIsBack(nodes, silent)),
        )
      : sentence("Partition suspected: ", who, isOne ? " is" : " are", " unreachable."),
    facts,
    note(
      isDown ? "down" : "warn",
      isDown && h("strong", who, isOne ? " has" : " have", ` been unresponsive for ${silence}. `),
      isOne ? "It has stopped, or the network to it is down. " : "They have stopped, or the network is partitioned. ",
      mayServe && "No client has failed over, so they may still be served on the other side. ",
      kept > 0 && `${count(kept, "message is queued", "messages are queued")} for ${isOne ? "it" : "them"}. `,
      isDown && (isOne ? "Restart it; if it will not return, forget it." : "Check the network first."),
    ),
    h("div", { class: "actions" }, showNode(first), isOne && isDown && action("Forget it…", () => forget(first))),
  ];
}

/** Shows the most urgent alarm, if there is one. */
function alarmNote() {
  const [first, ...others] = flock.alarms?.alarms ?? [];
  if (!first) return null;
  return [
    note(first.severity === "critical" ? "down" : "warn", h("strong", prose(first.text)), " ", prose(first.remedy)),
    h("a", { href: to("alarms") }, others.length ? "Show all alarms" : "Show the alarm"),
  ];
}

/**
 * @param {Status} status
 * @param {NodeSummary[]} nodes
 */
export function story(status, nodes) {
  const members = nodes.filter((node) => node.state !== "left");
  const serving = nodes.filter(isServing);
  const clients = `${count(sum(serving.map((node) => node.clients)), "client")} connected. `;
  const agreement = status.converged ? "Routes are in sync." : "The nodes are still exchanging routes.";
  const facts = hint(flock.history && clients, serving.length > 1 && agreement);
  const silent = nodes.filter(isSilent);
  const [draining, joining, forgotten] = ["draining", "joining", "forgotten"].map((state) =>
    nodes.find((node) => node.state === state),
  );

  if (forgotten) return [sentence("The cluster has forgotten ", name(forgotten.name), "."), alarmNote()];
  if (silent.length) return lossStory(nodes, silent, facts);
  if (draining) {
    return [
      sentence(name(draining.name), " is draining: ", drainProgress(draining)),
      hint("New clients go to other nodes. It stops automatically when it is empty."),
      h("div", { class: "actions" }, showNode(draining)),
    ];
  }
  if (joining) {
    return [sentence(name(joining.name), " is joining."), facts, h("div", { class: "actions" }, showNode(joining))];
  }
  const isMissing = (/** @type {NodeSummary} */ { id }) =>
    flock.alarms?.alarms.some((alarm) => alarm.name === "node_missing" && alarm.node_id === id);
  const stopped = nodes.filter(isMissing);
  if (stopped.length > 0) {
    const who = [names(stopped.map((node) => node.name)), stopped.length === 1 ? " is missing." : " are missing."];
    return [
      sentence(`${members.length} of ${members.length + stopped.length} nodes live. `, h("span", who)),
      facts,
      alarmNote(),
      h(
        "div",
        { class: "actions" },
        action("Forget it…", () => forget(stopped[0])),
      ),
    ];
  }
  const joinButton = status.cluster !== "" && h("div", { class: "actions" }, action("Join a node…", join));
  if (members.length === 1) {
    const advice = status.cluster
      ? [
          "Start a second one with ",
          name(members[0].status.address),
          prose(" in `cluster.node_address`, and it appears here."),
        ]
      : prose(
          "To add a second one, give both a `[cluster]` section with the same `secret`, and this one's address in `cluster.node_address`.",
        );
    return [
      sentence(`One standalone node, ${status.ready ? "ready" : "not ready"}.`),
      hint(advice),
      alarmNote(),
      joinButton,
    ];
  }
  const alarms = flock.alarms?.alarms.length;
  const verdict = alarms
    ? `${count(alarms, "alarm needs", "alarms need")} attention.`
    : alarms === 0 && "The cluster is healthy.";
  return [sentence(`All ${members.length} nodes live. `, h("span", verdict)), facts, alarmNote() ?? joinButton];
}
