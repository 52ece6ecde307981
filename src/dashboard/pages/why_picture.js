// Draws a journey: lines run from the publisher by way of nodes to clients, and a line breaks where the message does.

import { to } from "../core/address.js";
import { h, isPhone, svg } from "../core/dom.js";
import { count, number } from "../core/format.js";
import { marked, toneOf } from "../parts/marks.js";
import { dotAt } from "../parts/swarm_layout.js";
import { clientLink, name, prose } from "../parts/text.js";

/** @import { Child } from "../core/dom.js" */
/** @import { Copy, Journey, Stop } from "./why_journey.js" */
/** A row of the list, and the style of the line that leads to it. @typedef {{line: string | null, breaks?: boolean, cells: Child}} Row */

const CLIENTS_PER_NODE = 12;
/** Outcomes in the order in which they are shown: trouble first. */
const ORDER = [
  "dropped",
  "not_sent",
  "unknown",
  "waits",
  "waiting",
  "kept",
  "sent",
  "delivered",
  "passed_over",
  "passed_on",
  "own",
];
/** The line to a node, and the words for it on a phone. */
const WAYS = {
  origin: ["live", "the message starts here"],
  reached: ["live", "forwarded"],
  kept: ["move dashed", "spooled"],
  dropped: ["down dotted", "not reached"],
  skipped: ["ink2 dotted", "not forwarded"],
  unknown: ["ink2 dotted", "not known"],
};

/** @param {{outcome: string}} copy */
export const isLost = ({ outcome }) => outcome === "dropped" || outcome === "not_sent";
/** @param {{outcome: string}} copy */
export const isGot = ({ outcome }) => outcome === "sent" || outcome === "delivered";

/** @param {{outcome: string}} copy */
const lacks = ({ outcome }) => ORDER.indexOf(outcome) < ORDER.indexOf("sent");

/**
 * The place in `ORDER` of the worst outcome at a node. All nodes without trouble have the same.
 * @param {Stop} stop
 */
const urgency = ({ way, copies }) =>
  ORDER.findIndex(
    (outcome) => outcome === "sent" || outcome === way || copies.some((copy) => copy.outcome === outcome),
  );

/**
 * @param {Copy} copy
 * @returns {Row}
 */
function copyRow(copy) {
  const { client, outcome, reason, why } = copy;
  const tone = toneOf(outcome);
  const remedy =
    reason === "queue_full"
      ? h("a", { href: to("settings", { find: "mqtt.max_queue" }) }, "Raise mqtt.max_queue")
      : (tone === "warn" || tone === "down") && h("a", { href: to("clients", { client }) }, "Show the client");
  const link = clientLink(client);
  link.classList.add("cut");
  const text = h(
    "span",
    { class: "reason", title: why },
    isLost(copy) && reason && [h("code", reason), ": "],
    why.replace(/^(queued|its queue is full): /, ""),
  );
  return {
    line: { move: "move dashed", ink2: "ink2 thin" }[tone] ?? tone,
    breaks: isLost(copy),
    cells: [link, marked(outcome), text, remedy],
  };
}

/**
 * @param {Stop} stop
 * @param {string} wanted A client that must be among the rows.
 * @param {boolean} onlyLacking Whether the clients that get the message are only counted.
 * @returns {Row[]}
 */
function rowsOf({ way, why, copies, unlisted }, wanted, onlyLacking) {
  const remark = (/** @type {Child} */ text) => h("span", { class: "reason" }, text);
  if (copies.length === 0) {
    return [
      {
        line: way === "kept" ? "move dashed" : null,
        cells: remark([way === "kept" && [marked("kept", "spooled"), ": "], prose(why)]),
      },
    ];
  }
  const rank = (/** @type {Copy} */ copy) => (copy.client === wanted ? -2 : ORDER.indexOf(copy.outcome));
  const sorted = copies.toSorted((a, b) => rank(a) - rank(b) || a.client.localeCompare(b.client));
  const listed = sorted.filter((copy) => !onlyLacking || lacks(copy) || copy.client === wanted);
  const rows = listed.slice(0, CLIENTS_PER_NODE).map(copyRow);
  const rest = sorted.slice(rows.length);
  if (rest.length + unlisted === 0) return rows;
  const [got, lost] = [rest.filter(isGot).length, rest.filter(isLost).length];
  const others = rest.length - got - lost + unlisted;
  const parts = [
    got && `${number(got)} that receive it`,
    lost && `${number(lost)} that miss it`,
    others && count(others, "other"),
  ];
  return [
    ...rows,
    { line: "ink2 thin", cells: remark(`${rows.length ? "and " : ""}${parts.filter(Boolean).join(", ")}`) },
  ];
}

/** @type {(style: string, d: string) => SVGElement} */
const path = (style, d) => svg("path", { class: `path ${style}`, d });

/** @type {(x1: number, y1: number, x2: number, y2: number) => string} */
const curve = (x1, y1, x2, y2) => `M${x1} ${y1}C${(x1 + x2) / 2} ${y1} ${(x1 + x2) / 2} ${y2} ${x2} ${y2}`;

/** @type {(x: number, y: number) => SVGElement} */
const cross = (x, y) => path("down", `M${x - 5} ${y - 5}l10 10m0 -10l-10 10`);

/** @type {(stop: Stop, x: number, y: number, radius: number) => Child} */
function swarm({ way }, x, y, radius) {
  const dots = Math.round(radius * 2.4);
  const points = Array.from({ length: dots }, (_, index) => dotAt({ x, y }, index, radius / Math.sqrt(dots)));
  const isSilent = way === "kept" || way === "dropped";
  const size = radius > 30 ? 1.6 : 1.2;
  const d = points
    .slice(isSilent ? dots / 4 : 0)
    .map((dot) => `M${dot.x - size} ${dot.y}a${size} ${size} 0 1 0 0 -0.01z`)
    .join("");
  const style = way === "origin" || way === "reached" ? "live" : way === "skipped" ? "live faint" : "ink2 faint";
  return [svg("path", { class: `dots ${style}`, d }), isSilent && cross(x, y)];
}

/**
 * Draws the line to a client.
 * @param {Row} row
 * @param {number} x
 * @param {number} y
 * @param {number} endX
 * @param {number} endY
 */
function lineTo({ line, breaks }, x, y, endX, endY) {
  if (!line) return null;
  if (!breaks) return path(line, curve(x, y, endX, endY));
  return [
    path(line, curve(x, y, endX - 54, endY)),
    cross(endX - 43, endY),
    path("down dotted", `M${endX - 32} ${endY}H${endX}`),
  ];
}

/**
 * @param {Journey} journey
 * @param {number} width
 * @param {string} wanted
 */
export function picture({ publisher, refused, stops }, width, wanted) {
  const copies = stops.flatMap((stop) => stop.copies);
  const onlyLacking = copies.length > CLIENTS_PER_NODE && copies.some(lacks);
  const groups = stops
    .toSorted((a, b) => urgency(a) - urgency(b))
    .map((stop) => ({ stop, rows: rowsOf(stop, wanted, onlyLacking) }));
  const rowCount = groups.flatMap(({ rows }) => rows).length;
  const rowHeight = rowCount < 3 ? 170 / rowCount : rowCount <= 7 ? 68 : 44;
  const endX = width * (width < 1100 ? 0.4 : 0.45);
  const [originX, originY, nodeX] = [
    Math.max(176, endX * 0.36),
    (Math.min(rowCount, 12) * rowHeight) / 2,
    endX - Math.max(84, endX * 0.21),
  ];
  /** @type {(side: string, x: number, y: number, ...children: Child[]) => HTMLElement} */
  const tag = (side, x, y, ...children) =>
    h("div", { class: `tag ${side}`, "aria-hidden": true, style: { left: `${x}px`, top: `${y}px` } }, children);

  const arrowX = originX - 46;
  /** @type {Child[]} */
  const shapes = [path(refused ? "down" : "live", `M${Math.max(104, arrowX - 64)} ${originY}H${arrowX}`)];
  shapes.push(
    refused ? cross(arrowX, originY) : path("live", `M${arrowX - 6} ${originY - 5}l6 5l-6 5`),
    swarm(stops[0], originX, originY, 40),
  );
  const tags = [
    tag("", 0, originY - 18, publisher ? name(publisher) : h("code", "a client"), h("span", "publishes")),
    tag("centre", originX, originY + 48, name(stops[0].name)),
  ];
  let top = 0;
  for (const { stop, rows } of groups) {
    const middle = top + (rows.length * rowHeight) / 2;
    const [x, y] = stop.way === "origin" ? [originX + 48, originY] : [nodeX + 26, middle];
    if (stop.way !== "origin") {
      shapes.push(
        path(WAYS[stop.way][0], curve(originX + 48, originY, nodeX - 26, middle)),
        swarm(stop, nodeX, middle, 19),
      );
      tags.push(tag("left", nodeX - 28, middle + 6, name(stop.name)));
    }
    shapes.push(rows.map((row, index) => lineTo(row, x, y, endX, top + (index + 0.5) * rowHeight)));
    top += rows.length * rowHeight;
  }

  const [listStyle, rowStyle] = isPhone() ? [] : [{ marginLeft: `${endX + 14}px` }, { height: `${rowHeight}px` }];
  const list = groups.map(({ stop, rows }) => {
    const icon = svg("svg", { width: 32, height: 32, "aria-hidden": true }, swarm(stop, 16, 16, 14));
    const head = h(
      "div",
      { class: "stop" },
      icon,
      h("span", name(stop.name), " ", h("span", { class: "ink2" }, WAYS[stop.way][1])),
    );
    return h(
      "li",
      head,
      h(
        "ul",
        rows.map((row) => h("li", { class: "fate", "data-way": row.line, style: rowStyle }, row.cells)),
      ),
    );
  });
  const label = `The path of the message across ${count(stops.length, "node")}. The following list shows the same.`;
  return [
    svg("svg", { width: endX, height: top, role: "img", "aria-label": label }, shapes),
    tags,
    h("ul", { class: "fates", style: listStyle }, list),
  ];
}
