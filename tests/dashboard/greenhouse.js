// Fills a flock with the clients, retained values and traffic of a made-up greenhouse.

import { setTimeout as sleep } from "node:timers/promises";
import { Client } from "./client.js";
import { until } from "./nodes.js";

/** @import { Node } from "./nodes.js" */

/** A name that would run a script or load an image if a page took it for markup, and that needs care in an address. */
export const HOSTILE = `<img src=x onerror="window.broken=1"><b>&amp; 100% a?b=c 'x'`;
export const HOSTILE_TOPIC = `odd/${HOSTILE}`;
/** The topic for which some clients wait, lose or share the message. */
export const SCENE = "glass/3/lamp/all/set";
export const CLIMATE = "glass/3/climate/temperature";
/** The queue limit of the nodes. */
export const QUEUE_MAX = 200;

const KINDS = ["lamp", "sensor", "pump", "vent"];
const BATCH = 500;

/** @param {number} value */
const twoDigits = (value) => String(value).padStart(2, "0");

/**
 * The topic of a probe. There are 125 in each bed, and 160 beds in each glasshouse.
 * @param {number} index
 */
export function bedTopic(index) {
  const [house, bed, probe] = [1 + Math.floor(index / 20_000), Math.floor(index / 125) % 160, index % 125];
  return `glass/${house}/bed/${twoDigits(bed)}/${String(probe).padStart(3, "0")}`;
}

/**
 * @param {Client} publisher
 * @param {string[]} topics
 */
export async function retainAll(publisher, topics) {
  for (let first = 0; first < topics.length; first += BATCH) {
    for (const topic of topics.slice(first, first + BATCH)) publisher.publish(topic, "on", { qos: 1, retain: true });
    await until("a batch is retained", () => publisher.unacknowledged === 0);
  }
}

/**
 * Publishes the retained values.
 * @param {Client} publisher
 * @param {number} topics
 */
async function retainValues(publisher, topics) {
  const retain = /** @type {const} */ ({ qos: 1, retain: true });
  for (let index = 0; index < topics; index++) {
    publisher.publish(bedTopic(index), `{"moisture":${30 + (index % 17)}}`, retain);
    if (index % BATCH === 0) await until("a batch is retained", () => publisher.unacknowledged <= BATCH);
  }
  const named = {
    "glass/3/climate/co2": '{"ppm":612}',
    "glass/3/climate/humidity": '{"percent":71,"dew_c":16.9}',
    "glass/3/camera/1/frame": Buffer.from([0xff, 0xd8, 0xff, 0xe0, 0, 16, 74, 70]),
    "glass/3/lamp/07/state": "on",
    "glass/3/vent/2/set": '{"open":0.35',
    "boiler/flow": "41.8",
    "gate/north": "closed",
    [HOSTILE_TOPIC]: `{"text":${JSON.stringify(HOSTILE)},"exact":12345678901234567890}`,
  };
  for (const [topic, payload] of Object.entries(named)) publisher.publish(topic, payload, retain);
  await until("all values are retained", () => publisher.unacknowledged === 0);
}

/**
 * @param {Node[]} nodes The first two must stay alive longest.
 * @param {{clients: number, topics: number, perSecond: number}} size
 */
export async function populate(nodes, size) {
  const alive = () => nodes.filter((node) => node.process.exitCode === null && !node.process.killed);
  /** Starts at one node, and moves to any other that runs. */
  const from = (/** @type {number} */ index) => {
    const home = nodes[index % nodes.length];
    let tries = 0;
    return () => (tries++ === 0 ? home : alive()[Math.floor(Math.random() * alive().length)]).mqttPort;
  };
  const first = () => nodes[0].mqttPort;
  const panel = new Client("panel-hall", first);
  await until("the publisher is connected", () => panel.isReady);
  await retainValues(panel, size.topics);

  const cast = {
    panel,
    wall: new Client("wall-panel-1", first, { filters: ["glass/+/lamp/all/#", "hello/#"] }),
    slow: new Client("lamp-3-07", first, { filters: [SCENE, "glass/3/lamp/07/set", "all/clock"], acknowledges: false }),
    away: new Client("lamp-3-13", from(1), { filters: [SCENE, "glass/3/lamp/13/set"] }),
    elsewhere: new Client("lamp-2-07", from(1), {
      filters: ["glass/2/lamp/07/set", "glass/+/lamp/07/set", "glass/+/lamp/all/Set"],
    }),
    loggerA: new Client("logger-a", from(1), { filters: ["$share/log/glass/+/lamp/all/#"] }),
    loggerB: new Client("logger-b", from(2), { filters: ["$share/log/glass/+/lamp/all/#"] }),
    hostile: new Client(HOSTILE, first, { filters: [HOSTILE_TOPIC, `$share/<b>x/${HOSTILE_TOPIC}`] }),
  };
  /** @type {Client[]} */
  const devices = [];
  while (devices.length < size.clients) {
    const index = devices.length;
    const [kind, house, unit] = [KINDS[index % 4], 1 + (Math.floor(index / 4) % 5), 20 + Math.floor(index / 20)];
    const filters = index % 50 === 0 ? ["all/clock", `glass/${house}/bed/+/soil`] : [];
    devices.push(
      new Client(`${kind}-${house}-${unit}`, from(index + Math.floor(index / 20)), {
        filters,
        pauseMs: 200 + size.clients,
      }),
    );
    if (index % BATCH === BATCH - 1)
      await until("a batch is connected", () => devices.slice(-BATCH).every((it) => it.isReady));
  }
  await until("all clients are connected", () =>
    [...devices, ...Object.values(cast)].every((client) => client.isReady),
  );

  cast.away.leave();
  await until("a client is away", async () => (await nodes[0].get("sessions?connected=false")).sessions.length === 1);
  for (let index = 0; index < QUEUE_MAX; index++) panel.publish("glass/3/lamp/13/set", "on", { qos: 1 });
  for (let index = 0; index < 150; index++) panel.publish("glass/3/lamp/07/set", "dim", { qos: 1 });
  panel.publish(SCENE, "evening", { qos: 1 });
  panel.publish(HOSTILE_TOPIC, HOSTILE, { qos: 1 });
  void talk(panel, devices, size.perSecond);
  return { ...cast, devices };
}

/**
 * Publishes at about this rate until the driver ends.
 * @param {Client} panel
 * @param {Client[]} devices
 * @param {number} perSecond
 */
async function talk(panel, devices, perSecond) {
  for (let turn = 0; ; turn++) {
    await sleep(100);
    for (let sent = 0; sent < (perSecond / 10) * (0.9 + 0.1 * Math.sin(turn / 90)); sent++) {
      const device = devices[Math.floor(Math.random() * devices.length)];
      const [kind, house, unit] = device.id.split("-");
      const topic =
        kind === "sensor" && sent % 8 === 0 ? `bed/${unit}/soil` : `${kind === "lamp" ? "light" : kind}/${unit}/state`;
      device.publish(`glass/${house}/${topic}`, `{"value":${(30 + 15 * Math.random()).toFixed(1)}}`);
    }
    const celsius = (22.4 + Math.sin(turn / 70) + Math.random() / 8).toFixed(1);
    if (turn % 10 === 0)
      panel.publish(CLIMATE, `{"c":${celsius},"min":17.8,"max":26.1,"unit":"celsius","calibrated":true}`, {
        retain: true,
      });
  }
}
