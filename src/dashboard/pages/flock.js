// The page Flock: is all well, and if not, what happened to the clients?

import { get } from "../core/api.js";
import { h, show } from "../core/dom.js";
import { at, flock, onFlock } from "../core/flock.js";
import { count, figure, number, rate } from "../core/format.js";
import { isServing, summaries } from "../core/nodes.js";
import { watch } from "../core/watch.js";
import { heading, table } from "../parts/controls.js";
import { lanes } from "../parts/lanes.js";
import { mark, marked } from "../parts/marks.js";
import { LINKED_NODES_MAX } from "../parts/swarm_layout.js";
import { swarms } from "../parts/swarms.js";
import { name, names, sentence } from "../parts/text.js";
import { story } from "./flock_story.js";

/** @import { NodeSummary } from "../core/nodes.js" */
/** @import { Status } from "../core/types.js" */

/** A node that left stays in the picture this long. */
const LEFT_SHOWN_MS = 600_000;

/**
 * Asks the other nodes for their views, because a node knows only its own links.
 * @returns {Promise<Status[]>}
 */
async function loadViews() {
  const peers = flock.status?.nodes.filter((node) => !node.self && isServing(node)) ?? [];
  if (peers.length < 2 || peers.length >= LINKED_NODES_MAX) return [];
  const views = await Promise.allSettled(peers.map((peer) => get(at(peer.id, "cluster"))));
  return views.flatMap((view) => (view.status === "fulfilled" ? [view.value] : []));
}

/**
 * @param {NodeSummary[]} nodes
 * @param {number} perDot
 */
function key(nodes, perDot) {
  const sources = nodes.filter(({ id }) => nodes.some((node) => node.newcomers.has(id))).map((node) => node.name);
  return h(
    "div",
    { class: "key" },
    h("span", mark("live"), count(perDot, "client")),
    sources.length > 0 &&
      h("span", { class: "newcomer" }, mark("live"), `${number(perDot)} that came from `, names(sources)),
  );
}

/** @param {NodeSummary[]} nodes */
const nodeTable = (nodes) =>
  table(
    "Nodes",
    [
      ["Node"],
      ["State"],
      ["Link"],
      ["Clients", "right"],
      ["Received", "right"],
      ["Route lag", "right"],
      ["Spooled", "right"],
    ],
    nodes.map((node) => {
      const { link, lag, unacked } = node.status;
      return [
        name(node.name),
        marked(node.state),
        link,
        figure(isServing(node) ? node.clients : 0),
        rate(isServing(node) ? node.rate : 0),
        figure(lag),
        figure(unacked),
      ];
    }),
  );

/** @type {import("../main.js").Page["mount"]} */
export function mount(root, signal) {
  const text = h("div", { class: "story" });
  const asTable = h("div", { class: "as-table" });
  const picture = swarms(signal, render);
  const views = watch(signal, 5000, loadViews, render);

  function render() {
    const { status } = flock;
    if (!status) return show(text, sentence("The node has not responded yet."));
    const nodes = summaries().filter((node) => node.state !== "left" || node.status.state_for_ms < LEFT_SHOWN_MS);
    const cuts = [status, ...(views.value ?? [])].flatMap((view) =>
      view.nodes.filter((node) => node.link === "down").map((node) => [view.id, node.id].sort().join()),
    );
    const perDot = picture.update(nodes, (a, b) => cuts.includes([a, b].sort().join()));
    show(text, story(status, nodes), key(nodes, perDot));
    show(asTable, heading("The nodes as a table"), nodeTable(nodes));
  }

  root.append(h("div", { class: "sky overview" }, text, picture.element), asTable, ...lanes(signal, () => ""));
  onFlock(signal, render);
  render();
}
