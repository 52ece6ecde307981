// Drives the dashboard in Chromium against real nodes. tests/flock/http_api/dashboard.rs runs the small size, and
// scripts/dashboard the large one.

import assert from "node:assert/strict";
import { mkdirSync } from "node:fs";
import { join, resolve } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { parseArgs } from "node:util";
import { DESKTOP, PHONE, complaints, launch, openTab, sees, visit } from "./browser.js";
import { CHECKS, VIEWS } from "./checks.js";
import { QUEUE_MAX, populate } from "./greenhouse.js";
import { LARGE_CHECKS } from "./large.js";
import { Nodes, freePorts, until } from "./nodes.js";

const SIZES = {
  small: { names: ["heron", "wren", "plover"], clients: 60, topics: 250, perSecond: 20 },
  medium: { names: ["heron", "wren", "plover", "finch", "swift"], clients: 1000, topics: 250, perSecond: 200 },
  large: { names: ["heron", "wren", "plover", "finch", "swift"], clients: 10_000, topics: 100_000, perSecond: 300 },
};
/** The driver ends itself and its nodes after this time, whatever happens. */
const RUN_MS_MAX = 3_600_000;

const { values: options } = parseArgs({
  options: {
    program: { type: "string", default: "target/debug/flockmq" },
    ports: { type: "string" },
    size: { type: "string", default: "small" },
    // A regular expression for the names of the checks to run.
    only: { type: "string", default: "" },
    // The folder for screenshots of all pages.
    images: { type: "string" },
    // Seconds for which the flock runs without any check, for a person to look at.
    look: { type: "string" },
    // The driver is root in a network namespace of its own, and may cut the links between nodes.
    "own-network": { type: "boolean", default: false },
  },
});
const size = new Map(Object.entries(SIZES)).get(options.size) ?? assert.fail("the size is small, medium or large");
const ports = options.ports?.split(",").map(Number) ?? (await freePorts(3 * (size.names.length + 6)));
const all = new Nodes(resolve(options.program), ports, options["own-network"]);
for (const signal of ["SIGINT", "SIGTERM"]) process.on(signal, () => process.exit(1));
setTimeout(() => process.exit(1), RUN_MS_MAX);

async function startFlock() {
  const seed = `127.0.0.1:${ports[1]}`;
  const nodes = size.names.map((name) => {
    // A busy machine must not make a node look dead, and one node differs for the page Settings.
    const cluster = `node_address = ["${seed}"]\ndead_after = "${size === SIZES.large ? 10 : 4}s"\n${name === "wren" ? "drain_rate = 400" : ""}`;
    return all.start(name, { cluster, rest: `[mqtt]\nmax_queue = ${QUEUE_MAX}` });
  });
  for (const node of nodes) {
    const isLive = (/** @type {{state: string}} */ { state }) => state === "live";
    await until(
      `${node.name} sees all nodes`,
      async () => (await node.get("cluster")).nodes.filter(isLive).length === nodes.length,
    );
  }
  return { nodes, cast: await populate(nodes, size) };
}

async function setStage() {
  const [browser, { nodes, cast }] = await Promise.all([launch(), startFlock()]);
  const page = await openTab(browser, nodes[0].url);

  /**
   * Saves the present view in light and dark and on a phone, if screenshots are wanted.
   * @param {string} name
   * @param {number} [seconds] The time for which the charts run on before.
   * @param {import("playwright-core").Page} [tab]
   */
  async function photograph(name, seconds = 0, tab = page) {
    if (!options.images) return;
    await sleep(1000 * seconds);
    mkdirSync(options.images, { recursive: true });
    for (const look of ["phone", "dark", "light"]) {
      await tab.setViewportSize(look === "phone" ? PHONE : DESKTOP);
      await tab.emulateMedia({ colorScheme: look === "light" ? "light" : "dark" });
      await sleep(1500);
      await tab.screenshot({ path: join(options.images, `${name}-${look}.png`) });
    }
  }
  return { all, browser, page, nodes, cast, photograph, topics: size.topics, isThorough: size === SIZES.large };
}

/** @typedef {Awaited<ReturnType<typeof setStage>>} Stage */

/** @param {Stage} stage */
async function photographViews({ page, photograph }) {
  for (const [view, parameters, selector, text] of VIEWS) {
    await visit(page, view, parameters);
    await sees(page, selector, text);
    await photograph(view === "flock" ? "flock-well" : view);
  }
}

/**
 * @template T
 * @param {string} name
 * @param {() => Promise<T>} work
 */
async function step(name, work) {
  const begun = performance.now();
  const outcome = await work().catch((cause) => assert.fail(new Error(`failed: ${name}`, { cause })));
  assert.deepEqual(complaints, [], `the browser complained during: ${name}`);
  console.log(`ok ${((performance.now() - begun) / 1000).toFixed(1).padStart(6)} s  ${name}`);
  return outcome;
}

/** @type {Stage | undefined} */
let stage;
try {
  const ready = (stage = await step(
    `${size.names.length} nodes have ${size.clients} clients and ${size.topics} retained topics`,
    setStage,
  ));
  if (options.look) {
    await ready.browser.close();
    console.log(`Open ${ready.nodes[0].url}. The node plover is process ${ready.nodes[2].process.pid}.`);
    await sleep(1000 * Number(options.look));
    process.exit(0);
  }
  if (options.images && !options.only) await step("screenshots", () => photographViews(ready));
  for (const [name, check] of Object.entries({ ...(ready.isThorough && LARGE_CHECKS), ...CHECKS })) {
    if (new RegExp(options.only).test(name)) await step(name, () => check(ready));
  }
  await ready.browser.close();
  process.exit(0);
} catch (error) {
  console.error(error, complaints, `\n${all.logs()}`);
  console.error(
    stage?.page.url(),
    await stage?.page
      .locator("body")
      .innerText({ timeout: 5000 })
      .then((text) => text.slice(0, 3000), String),
  );
  process.exit(1);
}
