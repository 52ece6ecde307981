// Draws the chosen numbers of a topic's payloads, each in a chart with its own scale.

import { here, parameter } from "../core/address.js";
import { h, show } from "../core/dom.js";
import { local } from "../core/flock.js";
import { clock } from "../core/format.js";
import { chart } from "../parts/chart.js";
import { numbersOf } from "../parts/payload.js";
import { name } from "../parts/text.js";

/** @import { Payload } from "../core/types.js" */
/** @import { Past } from "./topic_history.js" */

const CHARTS_MAX = 6;

/**
 * The paths in the address, or else the first number of the message.
 * @param {Payload | undefined} message
 */
export function plotted(message) {
  if (!parameter("plot")) return message ? [...numbersOf(message).keys()].slice(0, 1) : [];
  const paths = parameter("plot").split(",").filter(Boolean);
  return paths.slice(-CHARTS_MAX).map((path) => path.replaceAll("%2C", ","));
}

/**
 * The address at which a path is added to the plotted ones, or removed from them.
 * @param {string[]} paths
 * @param {string} path
 */
export function toggled(paths, path) {
  const next = paths.includes(path) ? paths.filter((other) => other !== path) : [...paths, path];
  return here({ plot: next.map((each) => each.replaceAll(",", "%2C")).join(",") || "," });
}

/** @param {number} value */
const format = (value) =>
  value.toLocaleString("en", {
    notation: Math.abs(value) < 1e5 ? "standard" : "compact",
    maximumSignificantDigits: 5,
    useGrouping: false,
  });

/** @param {AbortSignal} signal */
export function topicCharts(signal) {
  /** @type {{messages: Past[], paths: string[], pointedMs: number | null}} */
  const shown = { messages: [], paths: [], pointedMs: null };
  const pointed = (/** @type {number | null} */ seconds) => {
    shown.pointedMs = seconds && seconds * 1000;
    label();
  };
  const slots = Array.from({ length: CHARTS_MAX }, () => {
    const [caption, line] = [
      h("figcaption"),
      chart(signal, { hasTimeAxis: true, floats: true, sync: "topic", pointed }),
    ];
    return { caption, line, figure: h("figure", caption, line.element) };
  });
  const element = h(
    "div",
    { class: "halves field-charts" },
    slots.map(({ figure }) => figure),
  );

  /** Names each chart, with its value below the cursor or else its latest. */
  function label() {
    const { messages, paths, pointedMs } = shown;
    paths.forEach((path, index) => {
      const message = messages.findLast((it) => local(it.at_ms) <= (pointedMs ?? Infinity) && numbersOf(it).has(path));
      const value = message && [
        numbersOf(message).get(path),
        pointedMs && h("small", ` at ${clock(local(message.at_ms))}`),
      ];
      const close = h("a", { href: toggled(paths, path), "aria-label": `Hide the chart of ${path}` }, "Hide");
      show(slots[index].caption, h("strong", { class: "cut" }, name(path)), h("span", value), close);
    });
  }

  /**
   * @param {Past[]} messages
   * @param {string[]} paths
   */
  function update(messages, paths) {
    Object.assign(shown, { messages, paths });
    element.hidden = messages.length === 0 || paths.length === 0;
    slots.forEach(({ figure }, index) => (figure.hidden = index >= paths.length));
    if (element.hidden) return;
    const end = Math.max(Date.now(), local(messages[messages.length - 1].at_ms)) / 1000;
    paths.forEach((path, index) => {
      const points = messages.filter((message) => numbersOf(message).has(path));
      const values = points.map((message) => numbersOf(message).get(path) ?? null);
      // The latest value holds until now, which also makes a single one visible.
      slots[index].line.update({
        summary: `The number ${path} over time.`,
        times: [...points.map((message) => local(message.at_ms) / 1000), end],
        series: [{ shape: "line", tone: "live", values: [...values, values.at(-1) ?? null] }],
        span: [Math.min(local(messages[0].at_ms) / 1000, end - 20), end],
        format,
      });
    });
    label();
  }

  return { element, update };
}
