// Joins and reads the columns of `/api/v1/history`.

import { sum } from "./format.js";

/** @import { Column, History, Measure, NodeHistory } from "./types.js" */

/** @type {Measure[]} */
const MEASURES = ["received", "delivered", "refused", "queued", "connected", "away", "slow"];
/** The newest samples of a peer arrive up to this many steps late. */
const LATE_STEPS_MAX = 3;

/**
 * Lays a newer answer over an older one, and drops the samples that are older than the span.
 * @param {History} old
 * @param {History} fresh
 * @param {number} spanSeconds
 * @returns {History}
 */
export function merge(old, fresh, spanSeconds) {
  const oldest = fresh.now_ms / 1000 - spanSeconds;
  const times = [...new Set([...old.times, ...fresh.times])].filter((time) => time >= oldest).sort((a, b) => a - b);
  const [oldPlaces, freshPlaces] = [old, fresh].map((part) => {
    const places = new Map(part.times.map((time, index) => [time, index]));
    return times.map((time) => places.get(time) ?? -1);
  });
  /** @type {(a: Column | undefined, b: Column | undefined) => Column} */
  const join = (a, b) => times.map((_, index) => b?.[freshPlaces[index]] ?? a?.[oldPlaces[index]] ?? null);
  /** @type {(a?: Record<string, Column>, b?: Record<string, Column>) => Record<string, Column>} */
  const joinAll = (a = {}, b = {}) =>
    Object.fromEntries(Object.keys({ ...a, ...b }).map((key) => [key, join(a[key], b[key])]));

  const nodes = [...new Set([...old.nodes, ...fresh.nodes].map((node) => node.id))].flatMap((id) => {
    const [a, b] = [old, fresh].map((part) => part.nodes.find((node) => node.id === id));
    const node = /** @type {NodeHistory} */ ({ ...a, ...b });
    for (const measure of MEASURES) node[measure] = join(a?.[measure], b?.[measure]);
    node.losses = joinAll(a?.losses, b?.losses);
    node.arrivals = joinAll(a?.arrivals, b?.arrivals);
    return b || node.connected.some((value) => value !== null) ? [node] : [];
  });
  const named = [...old.events, ...fresh.events].map((event) => {
    return /** @type {const} */ ([`${event.at_ms} ${event.kind} ${event.node_id} ${event.alarm}`, event]);
  });
  const events = [...new Map(named).values()].filter((event) => event.at_ms / 1000 >= oldest);
  return { ...fresh, times, nodes, events: events.sort((a, b) => a.at_ms - b.at_ms) };
}

/**
 * Counts the steps for which all serving nodes have reported. Sums over later steps would dip.
 * @param {History} history
 */
export function settledSteps({ times, nodes }) {
  const missing = nodes
    .filter((node) => node.state === "live" || node.state === "draining")
    .map((node) => times.length - 1 - node.connected.findLastIndex((value) => value !== null))
    .filter((steps) => steps <= LATE_STEPS_MAX && steps < times.length);
  return times.length - Math.max(0, ...missing);
}

/**
 * Adds up one measure of several nodes. A step without any sample stays `null`.
 * @param {NodeHistory[]} nodes
 * @param {Measure} measure
 * @param {number} steps
 * @returns {Column}
 */
export const total = (nodes, measure, steps) =>
  Array.from({ length: steps }, (_, index) => {
    const values = nodes.map((node) => node[measure][index]);
    return values.some((value) => value !== null) ? sum(values) : null;
  });

/**
 * The newest sample of a column.
 * @param {Column | undefined} column
 */
export const latest = (column) => column?.findLast((value) => value !== null) ?? null;

/**
 * The mean of the newest five samples, which is calmer to read than the newest alone.
 * @param {Column | undefined} column
 */
export function lately(column = []) {
  const values = column.slice(-5 - LATE_STEPS_MAX).filter((value) => value !== null);
  return values.length ? sum(values.slice(-5)) / Math.min(5, values.length) : 0;
}
