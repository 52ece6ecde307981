// Paints the swarms and the links between them.

import { token } from "../core/dom.js";
import { number } from "../core/format.js";
import { isServing, isSilent } from "../core/nodes.js";
import { LINKED_NODES_MAX, dotAt } from "./swarm_layout.js";

/** @import { Point } from "./swarm_layout.js" */

/**
 * @typedef {object} Swarm
 * @property {import("../core/nodes.js").NodeSummary} node
 * @property {Point} centre
 * @property {number} dots
 * @property {number} newDots The outermost dots, which came from another node.
 * @property {number} radius
 */

/** @typedef {{swarms: Swarm[], spacing: number, isCut: (a: string, b: string) => boolean}} Scene */
/** @typedef {{from: Point, to: Point, target: string, index: number, begunMs: number}} Flight */

export const FLIGHT_MS = 600;
const GAP = 9;
const ALL_LINKS_NODES_MAX = 6;

/** Draws with the colours of the present theme. */
class Pen {
  /** @param {CanvasRenderingContext2D} context */
  constructor(context) {
    this.context = context;
    this.colours = Object.fromEntries(
      ["live", "move", "warn", "down", "ink", "ink2", "sky"].map((it) => [it, token(it)]),
    );
  }

  /** @type {(tone: string, alpha: number, points: Point[], radius: number) => void} */
  dots(tone, alpha, points, radius) {
    Object.assign(this.context, { fillStyle: this.colours[tone], globalAlpha: alpha });
    this.context.beginPath();
    for (const { x, y } of points) {
      this.context.moveTo(x + radius, y);
      this.context.arc(x, y, radius, 0, 2 * Math.PI);
    }
    this.context.fill();
  }

  /** @type {(tone: string, path: string, style?: {alpha?: number, width?: number, dash?: number[]}) => void} */
  stroke(tone, path, { alpha = 1, width = 1.5, dash = [] } = {}) {
    Object.assign(this.context, {
      strokeStyle: this.colours[tone],
      globalAlpha: alpha,
      lineWidth: width,
      lineCap: "round",
    });
    this.context.setLineDash(dash);
    this.context.stroke(new Path2D(path));
  }

  /** @type {(text: string, at: Point) => void} */
  label(text, { x, y }) {
    const { context } = this;
    Object.assign(context, {
      font: `12px ${token("sans")}`,
      textAlign: "center",
      textBaseline: "middle",
      globalAlpha: 1,
    });
    const width = context.measureText(text).width + 8;
    context.fillStyle = this.colours.sky;
    context.fillRect(x - width / 2, y - 9, width, 18);
    context.fillStyle = this.colours.ink;
    context.fillText(text, x, y);
  }
}

/** @type {(a: Point, b: Point, share: number) => Point} */
const between = (a, b, share) => ({ x: a.x + (b.x - a.x) * share, y: a.y + (b.y - a.y) * share });

/** @type {(a: Point, b: Point) => number} */
const distance = (a, b) => Math.hypot(b.x - a.x, b.y - a.y);

/** @type {(centre: Point, radius: number) => string} */
const circle = ({ x, y }, r) => `M${x - r} ${y}a${r} ${r} 0 1 0 ${2 * r} 0a${r} ${r} 0 1 0 ${-2 * r} 0`;

/**
 * Finds the way from the rim of one swarm to that of another. The way bends round a swarm that lies between them.
 * @param {Swarm} a
 * @param {Swarm} b
 * @param {Swarm[]} swarms
 */
function way(a, b, swarms) {
  const isBetween = (/** @type {Swarm} */ { centre }) =>
    centre.y === a.centre.y && centre.y === b.centre.y && (centre.x - a.centre.x) * (centre.x - b.centre.x) < 0;
  const obstacle = Math.max(0, ...swarms.filter(isBetween).map((swarm) => swarm.radius));
  const bend = between(a.centre, b.centre, 0.5);
  if (obstacle) bend.y -= 1.75 * obstacle + 20;
  const [from, to] = [a, b].map(({ centre, radius }) => between(centre, bend, (radius + GAP) / distance(centre, bend)));
  /** @type {(share: number) => Point} */
  const along = (share) => between(between(from, bend, share), between(bend, to, share), share);
  return { path: `M${from.x} ${from.y}Q${bend.x} ${bend.y} ${to.x} ${to.y}`, along, length: distance(from, to) };
}

/**
 * @param {Pen} pen
 * @param {Scene} scene
 * @param {Swarm} a A node that serves.
 * @param {Swarm} b
 */
function paintLink(pen, { swarms, isCut }, a, b) {
  const { path, along, length } = way(a, b, swarms);
  // In a crowded picture, links without trouble are drawn only between neighbours.
  const isNear = swarms.length <= ALL_LINKS_NODES_MAX || Math.abs(swarms.indexOf(a) - swarms.indexOf(b)) <= 2;
  const isLinked = swarms.length <= LINKED_NODES_MAX && isNear;
  const { state, status } = b.node;
  const isOwn = a.node.status.self;
  if (isServing(b.node) ? isCut(a.node.id, b.node.id) : state === "suspect" && isOwn) {
    pen.stroke("warn", path, { dash: [3, 6] });
    pen.label(isOwn && status.unacked ? `${number(status.unacked)} spooled` : "no link", along(0.5));
  } else if (isLinked && state === "draining") {
    pen.stroke("move", path);
  } else if (isLinked && state === "joining") {
    pen.stroke("move", path, { alpha: 0.6, dash: [3, 6] });
  } else if (isLinked && a.node.newcomers.has(b.node.id)) {
    // The trail of the clients grows towards their new node.
    const dots = Math.max(2, Math.floor(length / 9));
    for (let dot = 0; dot <= dots; dot++) {
      pen.dots("move", 1 - (0.8 * dot) / dots, [along(dot / dots)], 2 - (1.3 * dot) / dots);
    }
  } else if (state === "live" && a.node.state === "live") {
    const isCovered = swarms.some(({ centre, radius }) => distance(centre, along(0.5)) < radius * 0.8);
    if (isLinked && !isCovered && a.node.id < b.node.id) pen.stroke("live", path, { alpha: 0.35, width: 1.2 });
    if (isOwn && status.lag > 0) pen.label(`${number(status.lag)} routes behind`, along(0.5));
  }
}

/**
 * @param {Pen} pen
 * @param {Swarm} swarm
 * @param {number} spacing
 * @param {Set<number>} flying The dots that have not landed yet.
 */
function paintSwarm(pen, { node, centre, dots, newDots, radius }, spacing, flying) {
  const points = Array.from({ length: dots }, (_, index) => dotAt(centre, index, spacing));
  const size = Math.min(4, spacing * 0.41);
  const landed = (/** @type {number} */ from, /** @type {number} */ to) =>
    points.filter((_, index) => index >= from && index < to && !flying.has(index));
  const isGone = !isServing(node) && node.state !== "suspect" && node.state !== "joining";
  if (isGone) {
    pen.dots(
      "ink2",
      0.35,
      points.filter((point) => distance(point, centre) > 14),
      size * 0.55,
    );
  } else {
    pen.dots("live", 1, landed(0, dots - newDots), size);
    pen.dots("move", 1, landed(dots - newDots, dots), size);
  }
  const { x, y } = centre;
  if (node.state === "down") pen.stroke("down", `M${x - 6} ${y - 6}l12 12m0 -12l-12 12`, { width: 2.5 });
  else if (isGone) pen.stroke("ink2", circle(centre, 6), { width: 2 });
  else if (isSilent(node)) pen.stroke("warn", circle(centre, radius + 3), { dash: [7, 6] });
  else if (node.state !== "live") pen.stroke("move", circle(centre, radius + 3));
  else if (dots === 0) pen.stroke("live", circle(centre, radius), { alpha: 0.6 });
}

/**
 * @param {CanvasRenderingContext2D} context
 * @param {Scene} scene
 * @param {Flight[]} flights
 * @param {number} nowMs
 */
export function paint(context, scene, flights, nowMs) {
  const pen = new Pen(context);
  const { swarms, spacing } = scene;
  for (const a of swarms.filter((swarm) => isServing(swarm.node))) {
    for (const b of swarms) if (a !== b) paintLink(pen, scene, a, b);
  }
  for (const swarm of swarms) {
    const flying = flights.filter((flight) => flight.target === swarm.node.id).map((flight) => flight.index);
    paintSwarm(pen, swarm, spacing, new Set(flying));
  }
  const inTheAir = flights.map(({ from, to, begunMs }) => {
    const share = Math.max(0, Math.min(1, (nowMs - begunMs) / FLIGHT_MS));
    return between(from, to, share * share * (3 - 2 * share));
  });
  pen.dots("move", 1, inTheAir, Math.min(4, spacing * 0.41));
}
