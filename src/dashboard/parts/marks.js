// Draws the mark of each state, so that colour never speaks alone. Screen readers skip marks and read the words.

import { h, svg } from "../core/dom.js";

const RING = "M8 3.5a4.5 4.5 0 1 0 0 9a4.5 4.5 0 1 0 0-9";
/** @type {(x: number, y: number, r: number) => string} */
const dot = (x, y, r) => `M${x} ${y - r}a${r} ${r} 0 1 0 0 ${2 * r}a${r} ${r} 0 1 0 0 ${-2 * r}`;

/** The colour, the stroked path and the filled path of each mark. @type {Record<string, string[]>} */
const SHAPES = {
  live: ["live", "", dot(8, 8, 5)],
  joining: ["move", RING, "M8 3.5a4.5 4.5 0 0 1 0 9z"],
  suspect: ["warn dashed", RING],
  draining: ["move", "M6 4a4 4 0 1 0 0 8a4 4 0 1 0 0-8M7 8h8M12.5 5.5L15 8l-2.5 2.5"],
  cross: ["down", "M3.5 3.5l9 9M12.5 3.5l-9 9"],
  ring: ["ink2", RING],
  check: ["live", "M3 8.5l3.5 3.5L13 4.5"],
  pause: ["warn", "", "M3.5 3.5h3v9h-3zM9.5 3.5h3v9h-3z"],
  box: ["move", "M3 3.5h10v9H3zM3 7h10"],
  arrow: ["ink2", "M2.5 8h10M9 4.5L12.5 8 9 11.5"],
  unknown: ["ink2 dashed", RING],
  warning: ["warn", "", "M8 1.5l7.5 13H.5zM7.2 6v4.5h1.6V6zM7.2 11.5V13h1.6v-1.5z"],
  critical: ["down", "", "M5 1h6l4 4v6l-4 4H5l-4-4V5zM7.1 4v5.5h1.8V4zM7.1 10.5v1.8h1.8v-1.8z"],
  chevron: ["ink2", "M6 3.5L10.5 8 6 12.5"],
  search: ["ink2", `${dot(7, 7, 4.5)}M10.5 10.5L14 14`],
  flock: ["", "", dot(8, 3.5, 2.2) + dot(4, 8, 1.8) + dot(12, 8, 1.8) + dot(1.3, 12.3, 1.3) + dot(14.7, 12.3, 1.3)],
  clients: ["", "M1.5 4h13M1.5 8h13M1.5 12h9"],
  topics: ["", "M2.5 2v10.5h4M2.5 6.5h4M9.5 6.5h5M9.5 12.5h5"],
  why: ["", "M1 8h14M5 4.5l6 7M11 4.5l-6 7"],
  more: ["", "", dot(2.5, 8, 1.5) + dot(8, 8, 1.5) + dot(13.5, 8, 1.5)],
};

/** The states that share a shape. @type {Record<string, string>} */
const STATES = {
  connected: "live",
  down: "cross",
  dropped: "cross",
  not_sent: "cross",
  refused: "cross",
  left: "ring",
  forgotten: "ring",
  away: "ring",
  healthy: "check",
  sent: "check",
  delivered: "check",
  waits: "pause",
  waiting: "pause",
  paused: "pause",
  retrying: "cross",
  slow: "pause",
  kept: "box",
  passed_over: "arrow",
  passed_on: "arrow",
  own: "arrow",
};

/** The labels of states that the API names differently. @type {Record<string, string>} */
const LABELS = {
  away: "offline",
  waits: "queued",
  waiting: "queued",
  kept: "queued",
  passed_over: "skipped",
  passed_on: "redirected",
};

/** @param {string} state */
export const labelOf = (state) => LABELS[state] ?? state.replaceAll("_", " ");

/** @param {string} state */
const shapeOf = (state) => SHAPES[STATES[state] ?? state] ?? SHAPES.unknown;

/**
 * The name of a state's colour.
 * @param {string} state
 */
export const toneOf = (state) => shapeOf(state)[0].split(" ")[0];

/** @param {string} state */
export function mark(state) {
  const [tone, stroked, filled] = shapeOf(state);
  return svg(
    "svg",
    { class: `mark ${tone}`, viewBox: "0 0 16 16", "aria-hidden": true },
    stroked && svg("path", { class: "stroked", d: stroked }),
    filled && svg("path", { class: "filled", d: filled }),
  );
}

/**
 * A state's mark with its word.
 * @param {string} state
 * @param {string} [word]
 */
export const marked = (state, word = labelOf(state)) => h("span", { class: "marked" }, mark(state), word);
