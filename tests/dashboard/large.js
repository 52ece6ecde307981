// The checks that only scripts/dashboard runs: the time of searches, many subscribers, and a partition.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { networkInterfaces } from "node:os";

import { sees, visit } from "./browser.js";
import { bedTopic } from "./greenhouse.js";
import { until } from "./nodes.js";

/** @import { Stage } from "./drive.js" */

const SEARCHES = [
  "search/clients?find=PUMP-3",
  "search/clients?find=127.0.0.1",
  "topics?find=BED/07",
  "topics?find=s",
  "topics?find=glass/+/bed/+/007",
  "topics?",
];
const ROUNDS = 21;

/** @param {string} rules */
const nft = (rules) => execFileSync("nft", ["-f", "-"], { input: rules });

/** @type {Record<string, (stage: Stage) => Promise<void>>} */
export const LARGE_CHECKS = {
  async "searches are timed"({ page, nodes, cast: { devices }, topics }) {
    await visit(page, "bridges");
    const measure = async (/** @type {string} */ state, /** @type {string[]} */ paths) => {
      for (const path of paths) {
        const times = [];
        while (times.length < ROUNDS) {
          const begun = performance.now();
          const answer = await nodes[0].get(path.startsWith("topics") ? `${path}&payload=80` : path);
          times.push(Math.round(performance.now() - begun));
          assert((answer.clients ?? answer.children).length > 0, path);
        }
        times.sort((a, b) => a - b);
        console.log(`   ${state}: ${path}: median ${times[ROUNDS >> 1]} ms, at most ${times.at(-1)} ms`);
      }
    };
    await measure("retained", SEARCHES);
    for (let index = 0; index < topics; index++) devices[index % 100].publish(bedTopic(index), '{"moisture":50}');
    await until(
      "all topics are live",
      async () => (await nodes[0].get("topics?find=glass/+/bed/%23&limit=1")).total.messages >= topics,
    );
    await measure(
      "retained and live",
      SEARCHES.filter((path) => path.startsWith("topics")),
    );
  },

  async "Delivery lists the one that waits before hundreds that get the message"({ page, photograph }) {
    await visit(page, "why", { topic: "all/clock" });
    await sees(page, "h1", "200 of 201 receive it now");
    await sees(page, ".fates > li:first-child .fate:first-child", /lamp-3-07queued/);
    await photograph("why-many");
  },

  async "both sides of a partition show it"({ page, nodes, all, photograph }) {
    if (!all.hasOwnNetwork) return console.log("SKIPPED the dashboard in a partition: needs root, unshare and nft");
    assert.deepEqual(Object.keys(networkInterfaces()), ["lo"], "the filter is only for a network of the test's own");
    // Each node runs in the group whose number is its cluster port.
    const [most, few] = [nodes.slice(0, 3), nodes.slice(3)].map(
      (side) => `{ ${side.map((it) => it.meshPort).join()} }`,
    );
    const drop = (/** @type {string} */ from, /** @type {string} */ to) =>
      `meta skgid ${from} meta l4proto { tcp, udp } th dport ${to} drop`;
    await visit(page, "flock", { span: "2m" });
    await sees(page, "h1", "All 5 nodes live.");
    nft(
      `table inet partition { chain out { type filter hook output priority 0; ${drop(most, few)}; ${drop(few, most)}; }; }`,
    );
    await sees(page, "h1", "3 of 5 nodes");
    await sees(page, ".note", /finch and swift have been unresponsive.*partitioned/);
    await photograph("partition", 3);
    await visit(page, "nodes");
    await sees(page, ".note", "finch and swift did not respond");
    await photograph("partition-nodes");
    await page.goto(`${nodes[4].url}#/flock?span=2m`);
    await sees(page, "h1", "2 of 5 nodes");
    await photograph("partition-minority");
    nft("delete table inet partition");
    await page.goto(nodes[0].url);
    await sees(page, "h1", "All 5 nodes live.");
    await until("the flock has converged", async () => (await nodes[0].get("cluster")).converged);
  },
};
