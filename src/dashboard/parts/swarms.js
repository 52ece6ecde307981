// Shows the flock: each node is a swarm, each dot stands for clients, and moved clients fly to their new node.

import { to } from "../core/address.js";
import { classes, h, isPhone, onResize, show } from "../core/dom.js";
import { clock, count, duration, number, rate, sum } from "../core/format.js";
import { isServing } from "../core/nodes.js";
import { toneOf } from "./marks.js";
import { FLIGHT_MS, paint } from "./swarm_canvas.js";
import { LINKED_NODES_MAX, clientsPerDot, dotAt, place } from "./swarm_layout.js";
import { name } from "./text.js";

/** @import { NodeSummary } from "../core/nodes.js" */
/** @import { Flight, Scene, Swarm } from "./swarm_canvas.js" */

const FLIGHTS_MAX = 60;
const SPACING_MAX = 11;
const RADIUS_MIN = 16;
/** A state that is younger than this pulses. */
const FRESH_MS = 3000;

/**
 * @param {NodeSummary} node
 * @param {boolean} isNarrow
 */
function caption({ state, status, clients, peak, rate: perSecond }, isNarrow) {
  const word = h("strong", { class: toneOf(state) }, state);
  if (isNarrow) return state === "live" ? count(clients ?? 0, "client") : word;
  if (state === "live") return clients === null ? "live" : `${count(clients, "client")} · ${rate(perSecond)}`;
  if (state === "draining") return [word, `, ${number(clients ?? 0)} of ${number(peak)} to go`];
  if (state === "down") return [word, ` since ${clock(Date.now() - status.seen_ms_ago)}`];
  return [
    word,
    state === "left" ? ` ${duration(status.state_for_ms / 1000)} ago` : ` for ${duration(status.state_for_ms / 1000)}`,
  ];
}

/**
 * Starts a flight for each dot that a swarm has gained from another since the last scene.
 * @param {Scene} before
 * @param {Scene} scene
 * @returns {Flight[]}
 */
function departures(before, scene) {
  return scene.swarms.flatMap(({ node, centre, dots, newDots }) => {
    const old = before.swarms.find((swarm) => swarm.node.id === node.id);
    const source = scene.swarms.find(({ node: { id } }) => node.newcomers.get(id) !== old?.node.newcomers.get(id));
    if (!old || !source) return [];
    return Array.from({ length: Math.max(0, newDots - old.newDots) }, (_, index) => ({
      from: dotAt(source.centre, (index * 7) % Math.max(1, source.dots), scene.spacing),
      to: dotAt(centre, dots - 1 - index, scene.spacing),
      target: node.id,
      index: dots - 1 - index,
      begunMs: performance.now() + index * 12,
    }));
  });
}

/**
 * @param {AbortSignal} signal
 * @param {() => void} resized Must call `update`.
 */
export function swarms(signal, resized) {
  const canvas = h("canvas", { role: "img" });
  const labels = h("div");
  const element = h("div", { class: "swarms" }, canvas, labels);
  /** @type {Scene} */
  let scene = { swarms: [], spacing: 1, isCut: () => false };
  /** @type {Flight[]} */
  let flights = [];
  let frame = 0;

  function draw() {
    cancelAnimationFrame(frame);
    const context = canvas.getContext("2d");
    if (!context || signal.aborted) return;
    canvas.width = element.clientWidth * devicePixelRatio;
    canvas.height = element.clientHeight * devicePixelRatio;
    context.scale(devicePixelRatio, devicePixelRatio);
    flights = flights.filter((flight) => performance.now() < flight.begunMs + FLIGHT_MS);
    paint(context, scene, flights, performance.now());
    if (flights.length) frame = requestAnimationFrame(draw);
  }

  /**
   * Draws the nodes, and returns the clients that a dot stands for.
   * @param {NodeSummary[]} nodes
   * @param {Scene["isCut"]} isCut Whether two serving nodes lack their link.
   */
  function update(nodes, isCut) {
    const isBrief = nodes.length > (isPhone() ? 6 : LINKED_NODES_MAX);
    const layout = place(nodes.length, element.clientWidth, element.clientHeight, isBrief ? 22 : 40);
    const clientsOf = (/** @type {NodeSummary} */ node) => (node.state === "left" ? node.peak : (node.clients ?? 0));
    const fullest = Math.max(1, ...nodes.map(clientsOf));
    const perDot = clientsPerDot(fullest, layout.radius);
    const spacing = Math.min(SPACING_MAX, layout.radius / Math.sqrt(Math.ceil(fullest / perDot) + 0.5));
    const all = nodes.map((node, index) => {
      const dots = Math.ceil(clientsOf(node) / perDot);
      const newDots = isServing(node) ? Math.min(dots, Math.ceil(sum(node.newcomers.values()) / perDot)) : 0;
      const reach = spacing * Math.sqrt((node.state === "draining" ? node.peak / perDot : dots) + 0.5) + 2;
      const radius = Math.min(layout.radius + 2, Math.max(RADIUS_MIN, reach));
      return { node, centre: layout.centres[index], dots, newDots, radius };
    });
    const before = scene;
    scene = { swarms: all, spacing, isCut };
    if (!matchMedia("(prefers-reduced-motion: reduce)").matches) {
      flights = [...flights, ...departures(before, scene)].slice(0, FLIGHTS_MAX);
    }

    const label = (/** @type {Swarm} */ { node, centre, radius }) => {
      const style = {
        left: `${centre.x}px`,
        top: `${centre.y - radius}px`,
        paddingTop: `${2 * radius + 7}px`,
        minWidth: `${2 * radius}px`,
        maxWidth: `${layout.labelWidth}px`,
      };
      const isFresh = !node.status.self && node.status.state_for_ms < FRESH_MS;
      const below = h(
        "span",
        { class: classes(isBrief && "sr", isFresh && "changed") },
        caption(node, layout.labelWidth < 160),
      );
      return h("a", { "data-key": node.id, href: to("node", { node: node.id }), style }, name(node.name), below);
    };
    show(labels, all.map(label));
    const troubled = nodes.filter((node) => node.state !== "live").map((node) => `, ${node.name} is ${node.state}`);
    canvas.setAttribute("aria-label", `${count(nodes.length, "node")} as swarms of clients${troubled.join("")}.`);
    draw();
    return perDot;
  }

  onResize(element, signal, resized);
  return { element, update };
}
