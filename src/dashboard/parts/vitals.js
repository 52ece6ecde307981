// Loads and shows the nodes' use of their machines, and their listeners.

import { get } from "../core/api.js";
import { h } from "../core/dom.js";
import { bytes, count, duration, number } from "../core/format.js";
import { watch } from "../core/watch.js";
import { meter, table } from "./controls.js";
import { name, nodeLink } from "./text.js";

/** @import { Child } from "../core/dom.js" */

/**
 * @typedef {object} Vitals
 * @property {string} node
 * @property {string} node_id
 * @property {string} version
 * @property {number} uptime_ms
 * @property {number} cpu_ms
 * @property {number} cores
 * @property {number} [load] The share of all cores that was used since the previous answer.
 * @property {number | null} memory_bytes
 * @property {number | null} memory_bytes_max
 * @property {number | null} disk_free_bytes
 * @property {number | null} disk_bytes
 * @property {{name: string, type: string, bind: string, connections: number, connections_max: number}[]} listeners
 */

/**
 * @param {AbortSignal} signal
 * @param {() => void} changed
 */
export function watchVitals(signal, changed) {
  /** @type {Vitals[]} */
  let previous = [];
  const load = async () => {
    /** @type {{nodes: Vitals[], unreachable: import("../core/types.js").Unreachable[]}} */
    const answer = await get("nodes");
    for (const node of answer.nodes) {
      const old = previous.find(
        (it) => it.node_id === node.node_id && it.uptime_ms < node.uptime_ms && it.cpu_ms <= node.cpu_ms,
      );
      if (old) node.load = (node.cpu_ms - old.cpu_ms) / (node.uptime_ms - old.uptime_ms) / node.cores;
    }
    previous = answer.nodes;
    return answer;
  };
  return watch(signal, 2000, load, changed);
}

/** @type {(share: number, value: string, limit: string) => Child} */
const gauge = (share, value, limit) =>
  h(
    "span",
    { class: "gauge" },
    h("span", value, h("small", ` ${limit}`)),
    meter(share, share > 0.9 ? "down" : share > 0.8 ? "warn" : "live"),
  );

/**
 * @param {Vitals} vitals
 * @returns {[string, Child][]}
 */
export function vitalFacts(vitals) {
  const { load, memory_bytes: memory, memory_bytes_max: memoryMax, disk_free_bytes: free, disk_bytes: disk } = vitals;
  return [
    ["Version", vitals.version],
    ["Uptime", duration(vitals.uptime_ms / 1000)],
    [
      "CPU",
      gauge(load ?? 0, load === undefined ? "…" : `${(100 * load).toFixed(1)} %`, `of ${count(vitals.cores, "core")}`),
    ],
    ["Memory", memory && memoryMax ? gauge(memory / memoryMax, bytes(memory), `of ${bytes(memoryMax)}`) : "–"],
    [
      "Disk",
      disk && free !== null ? gauge(1 - free / disk, bytes(free), `free of ${bytes(disk)}`) : "no data directory",
    ],
  ];
}

/** @param {Vitals[] | undefined} nodes */
export const listenerTable = (nodes) =>
  table(
    "Listeners",
    [
      ["Node"],
      ["Listener", "wide-only"],
      ["Type", "w1"],
      ["Address", "address"],
      ["Open", "w1 right"],
      ["Limit", "w2 right wide-only"],
    ],
    nodes?.flatMap(({ node, node_id: id, listeners }) =>
      listeners.map((it) => [
        nodeLink(node, id),
        name(it.name),
        it.type,
        name(it.bind),
        number(it.connections),
        it.connections_max < 2 ** 32 - 1 ? number(it.connections_max) : "none",
      ]),
    ),
  );
