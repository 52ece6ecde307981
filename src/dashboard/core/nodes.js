// Sums up each node from the status and the history: its state, its clients, and where they came from.

import { flock } from "./flock.js";
import { sum } from "./format.js";
import { lately, latest } from "./history.js";

/** @import { Drain, History, NodeHistory, NodeStatus } from "./types.js" */

/**
 * @typedef {object} NodeSummary
 * @property {string} id
 * @property {string} name
 * @property {string} state A state of the status, or `draining`.
 * @property {NodeStatus} status
 * @property {Drain | null} drain
 * @property {number | null} clients The connected clients; for a lost node, those that it last had.
 * @property {number} peak The most clients of the last ten minutes.
 * @property {number} rate The messages received in a second.
 * @property {Map<string, number>} newcomers The clients that came from each lost or draining node.
 */

/** @param {{state: string}} node */
export const isSilent = ({ state }) => state === "down" || state === "suspect";

/** @param {{state: string}} node */
export const isServing = ({ state }) => state === "live" || state === "draining";

/**
 * Finds the step from which a node has been losing its clients; -1 for a node that keeps them.
 * @param {History} history
 * @param {NodeHistory} node
 */
export function exodusStep(history, node) {
  if (node.state === "live" || node.state === "joining") return -1;
  const event = history.events.findLast(({ node_id: id, kind }) => {
    return id === node.id && ["drain_begun", "node_started", "node_back"].includes(kind);
  });
  if (event?.kind === "drain_begun") return history.times.findLastIndex((time) => time * 1000 <= event.at_ms);
  return node.connected.findLastIndex((value) => value !== null);
}

/**
 * Sums up all nodes, sorted by name so that each keeps its place.
 * @returns {NodeSummary[]}
 */
export function summaries() {
  const { status, history } = flock;
  const exodus = history?.nodes.map((node) => /** @type {const} */ ([node.id, exodusStep(history, node)])) ?? [];
  const nodes = (status?.nodes ?? []).map((node) => {
    const past = history?.nodes.find(({ id }) => id === node.id);
    const newcomers = exodus
      .filter(([, step]) => step >= 0)
      .map(([id, step]) => /** @type {const} */ ([id, sum(past?.arrivals[id]?.slice(step) ?? [])]));
    return {
      id: node.id,
      name: node.name,
      state: node.state === "live" && past?.state === "draining" ? "draining" : node.state,
      status: node,
      drain: past?.drain ?? null,
      clients: latest(past?.connected),
      peak: Math.max(0, ...(past?.connected ?? []).map(Number)),
      rate: lately(past?.received),
      newcomers: new Map(newcomers.filter(([, clients]) => clients > 0)),
    };
  });
  return nodes.sort((a, b) => a.name.localeCompare(b.name, "en", { numeric: true }) || a.id.localeCompare(b.id));
}

/**
 * Counts the clients of lost nodes that are now at other nodes. A node does not know the origin of every client that
 * arrives, so the growth of the serving nodes counts if it is larger.
 * @param {NodeSummary[]} nodes
 * @param {NodeSummary[]} lost
 */
export function movedFrom(nodes, lost) {
  const known = sum(nodes.flatMap((node) => lost.map(({ id }) => node.newcomers.get(id))));
  const { history } = flock;
  if (!history) return known;
  const steps = history.nodes
    .filter(({ id }) => lost.some((node) => node.id === id))
    .map((node) => exodusStep(history, node));
  const first = Math.min(...steps.filter((step) => step >= 0));
  if (!Number.isFinite(first)) return known;
  const growth = history.nodes.filter(isServing).map(({ connected }) => {
    const now = latest(connected) ?? 0;
    return now - (latest(connected.slice(0, first + 1)) ?? now);
  });
  return Math.max(known, sum(growth));
}
