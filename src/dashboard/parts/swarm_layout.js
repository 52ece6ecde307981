// Places the swarms on the canvas, and the dots in a swarm.

/** @typedef {{x: number, y: number}} Point */

/** A flock with more nodes is shown as a grid. */
export const LINKED_NODES_MAX = 12;
const NARROW_WIDTH = 520;
const DOTS_MAX = 500;
const GOLDEN_ANGLE = Math.PI * (3 - Math.sqrt(5));

/**
 * Chooses the clients that one dot stands for: 1, 10, 100 and so on.
 * @param {number} clientsMax The clients of the fullest node.
 * @param {number} radius
 */
export function clientsPerDot(clientsMax, radius) {
  const dotsMax = Math.min(DOTS_MAX, (radius / 2.8) ** 2);
  return 10 ** Math.max(0, Math.ceil(Math.log10(Math.max(1, clientsMax) / dotsMax)));
}

/**
 * The place of a dot on a sunflower spiral, on which later dots lie further out.
 * @param {Point} centre
 * @param {number} index
 * @param {number} spacing
 * @returns {Point}
 */
export function dotAt(centre, index, spacing) {
  const distance = spacing * Math.sqrt(index + 0.5);
  return {
    x: centre.x + distance * Math.cos(index * GOLDEN_ANGLE),
    y: centre.y + distance * Math.sin(index * GOLDEN_ANGLE),
  };
}

/**
 * Places swarms in rows of equal length.
 * @param {number} nodes
 * @param {number} width
 * @param {number} height
 * @param {number} labelHeight
 */
function grid(nodes, width, height, labelHeight) {
  const radiusOf = (/** @type {number} */ columns) =>
    Math.min(width / columns - 24, height / Math.ceil(nodes / columns) - labelHeight - 26) / 2;
  const columns = Array.from({ length: nodes }, (_, index) => index + 1).reduce((a, b) =>
    radiusOf(b) > radiusOf(a) ? b : a,
  );
  const rows = Math.ceil(nodes / columns);
  const centres = Array.from({ length: nodes }, (_, index) => {
    const row = Math.floor(index / columns);
    const inset = row === rows - 1 ? (rows * columns - nodes) / 2 : 0;
    return {
      x: ((index % columns) + inset + 0.5) * (width / columns),
      y: (row + 0.5) * (height / rows) - labelHeight / 2,
    };
  });
  return { centres, radius: Math.max(8, Math.min(110, radiusOf(columns))), labelWidth: width / columns - 4 };
}

/**
 * Places swarms in a zigzag, in which most links pass between the others. A narrow canvas gets a grid.
 * @param {number} nodes
 * @param {number} width
 * @param {number} height
 * @param {number} labelHeight
 * @returns {{centres: Point[], radius: number, labelWidth: number}}
 */
export function place(nodes, width, height, labelHeight) {
  if (nodes === 5 && width < NARROW_WIDTH) {
    const places = [
      [0.2, 0.17],
      [0.8, 0.17],
      [0.5, 0.43],
      [0.2, 0.72],
      [0.8, 0.72],
    ];
    const centres = places.map(([x, y]) => ({ x: x * width, y: y * height }));
    return { centres, radius: Math.min(width, height) * 0.13, labelWidth: width * 0.36 };
  }
  if (nodes < 3 || nodes > LINKED_NODES_MAX || width < NARROW_WIDTH)
    return grid(Math.max(1, nodes), width, height, labelHeight);
  const radius = Math.min(height * (nodes === 3 ? 0.22 : 0.195), width / (1.3 * nodes + 3));
  const side = Math.max(radius, 72) + 16;
  const step = Math.min(radius * 3.3, (width - 2 * side) / (nodes - 1));
  const centres = Array.from({ length: nodes }, (_, index) => ({
    x: width / 2 + (index - (nodes - 1) / 2) * step,
    y: index % 2 ? height - labelHeight - radius - 22 : radius + 30,
  }));
  return { centres, radius, labelWidth: Math.min(220, step * 1.9) };
}
