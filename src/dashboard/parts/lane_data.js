// Turns the history into the series and events of the time lanes.

import { clock, duration, sum } from "../core/format.js";
import { local } from "../core/flock.js";
import { exodusStep } from "../core/nodes.js";

/** @import { Column, History, NodeHistory } from "../core/types.js" */
/** @import { Series } from "./chart.js" */

/** Losses that a limit causes, and losses that the clients asked for. All others mean that something broke. */
const LIMITS =
  /^(queue_full|outbox_full|expired|packet_too_large|retained_full|delayed_full|not_authorized|\w+_refused)$/;
const AS_ASKED = /^(offline|doubled|session_ended|out_of_date)$/;
const BARS = 150;

/** @param {string} reason */
export const lossTone = (reason) => (AS_ASKED.test(reason) ? "ink2" : LIMITS.test(reason) ? "warn" : "down");

/**
 * Stacks the clients of the nodes. Clients that came from a lost node keep its colour.
 * @param {History} history
 * @param {NodeHistory[]} nodes
 * @param {number} steps
 */
export function clientBands(history, nodes, steps) {
  const exodus = new Map(history.nodes.map((node) => [node.id, exodusStep(history, node)]));
  /** @type {Column} */
  let floor = Array.from({ length: steps }, (_, step) =>
    nodes.some((node) => node.connected[step] !== null) ? 0 : null,
  );
  /** @type {Series[]} */
  const series = [];
  const bands = nodes
    .toSorted((a, b) => b.name.localeCompare(a.name))
    .map((node, index) => {
      const bottom = floor;
      // A sample that is missing between two others was only late.
      const connected = bottom.map(
        (_, step) => node.connected[step] ?? (node.connected[step + 1] && node.connected[step - 1]) ?? 0,
      );
      const top = bottom.map((value, step) => (value === null ? null : value + connected[step]));
      const sources = Object.entries(node.arrivals).filter(([id]) => (exodus.get(id) ?? -1) >= 0);
      let newcomers = 0;
      const residents = top.map((value, step) => {
        newcomers += sum(sources.map(([id, column]) => (step >= (exodus.get(id) ?? 0) ? column[step] : 0)));
        return value === null ? null : value - Math.min(newcomers, connected[step]);
      });
      const isLost = (exodus.get(node.id) ?? -1) >= 0;
      series.unshift({ shape: "area", tone: isLost ? "lost" : `band${index % 4}`, values: residents });
      if (newcomers) series.unshift({ shape: "area", tone: "lost", values: top });
      floor = top;
      return { name: node.name, bottom, top: residents };
    });
  return { series, bands };
}

/**
 * Sums the losses into bars of equal time, stacked by their kind.
 * @param {NodeHistory[]} nodes
 * @param {number[]} times
 * @param {number} spanSeconds
 * @param {number} stepSeconds
 */
export function lossBars(nodes, times, spanSeconds, stepSeconds) {
  const width = Math.ceil(spanSeconds / BARS / stepSeconds) * stepSeconds;
  const barOf = (/** @type {number} */ time) => Math.floor(time / width) - Math.floor(times[0] / width);
  const length = times.length ? barOf(times[times.length - 1]) + 1 : 0;
  /** @type {Map<string, number[]>} */
  const reasons = new Map();
  for (const [reason, column] of nodes.flatMap((node) => Object.entries(node.losses))) {
    const bars = reasons.get(reason) ?? Array(length).fill(0);
    times.forEach((time, step) => (bars[barOf(time)] += column[step] ?? 0));
    if (sum(bars)) reasons.set(reason, bars);
  }
  const tones = ["down", "warn", "ink2"];
  /** @type {Series[]} */
  const series = tones.map((tone, index) => {
    const below = [...reasons].filter(([reason]) => tones.indexOf(lossTone(reason)) >= index);
    const values = Array.from({ length }, (_, bar) => sum(below.map(([, bars]) => bars[bar])) || null);
    return { shape: "bars", tone, values };
  });
  const middles = Array.from({ length }, (_, bar) => (Math.floor(times[0] / width) + bar + 0.5) * width);
  return { times: middles, series, reasons, barOf };
}

/** The mark, the words and the rank of each event. Of labels that would overlap, the lowest rank is shown. @type {Record<string, [string, string, number]>} */
const EVENTS = {
  node_down: ["down", "stops responding", 0],
  drain_begun: ["draining", "is draining", 1],
  node_left: ["left", "left", 2],
  node_back: ["live", "is back", 2],
  node_suspect: ["suspect", "is unreachable", 3],
  node_forgotten: ["forgotten", "is forgotten", 3],
  node_joined: ["joining", "joins", 4],
  node_started: ["live", "starts", 5],
};

/**
 * Lists the events that explain the lanes, the most important first. A drain lasts from `from` until `to`.
 * @param {History} history
 * @param {[number, number]} span
 */
export function milestones({ events, now_ms: nowMs }, span) {
  const all = events.flatMap((event, index) => {
    if (!(event.kind in EVENTS)) return [];
    const [state, verb, rank] = EVENTS[event.kind];
    const later = events.slice(index + 1).filter((other) => other.node_id === event.node_id);
    const end =
      event.kind === "drain_begun" ? later.find(({ kind }) => /^(drain_ended|node_left|node_down)$/.test(kind)) : event;
    // A node is declared down some time after it went silent, and the lanes change at the earlier time.
    const before = events.slice(0, index).findLast(({ node_id: id, kind }) => id === event.node_id && kind in EVENTS);
    const silentMs = event.kind === "node_down" && before?.kind === "node_suspect" ? before.at_ms : null;
    const [from, to] = [event.at_ms, end?.at_ms ?? nowMs].map((ms) => local(silentMs ?? ms) / 1000);
    const isDrained = event.kind === "drain_begun" && end && end.kind !== "node_down";
    const words = `${event.node} ${isDrained ? "drained" : verb}`;
    const when = isDrained ? `in ${duration(to - from)}` : clock(from * 1000);
    // A suspicion that ended in a death is told by the death.
    const isTold = event.kind === "node_suspect" && later.find(({ kind }) => kind in EVENTS)?.kind === "node_down";
    return to < span[0] || isTold
      ? []
      : [{ state, rank, words, when, begun: from, from: Math.max(from, span[0]), to: Math.min(to, span[1]) }];
  });
  return all
    .map((it) => ({ ...it, from: Math.min(it.from, it.to) }))
    .sort((a, b) => a.rank - b.rank || b.from - a.from);
}
