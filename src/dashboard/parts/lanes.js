// Shows events, messages, clients and losses over one time axis. The values below the cursor appear on the left.

import { onAddress, parameter } from "../core/address.js";
import { get } from "../core/api.js";
import { h, onResize, show, token } from "../core/dom.js";
import { RECENT_SECONDS, flock, local, onFlock } from "../core/flock.js";
import { clock, count, duration, number, rate, short, sum } from "../core/format.js";
import { lately, latest, settledSteps, total } from "../core/history.js";
import { watch } from "../core/watch.js";
import { visible } from "../core/visible.js";
import { chart } from "./chart.js";
import { choice, heading, table } from "./controls.js";
import { clientBands, lossBars, lossTone, milestones } from "./lane_data.js";
import { mark, toneOf } from "./marks.js";

/** @import { Child } from "../core/dom.js" */
/** @import { Column, History, Measure } from "../core/types.js" */
/** @import { Picture } from "./chart.js" */
/** @typedef {ReturnType<typeof milestones>} Milestones */

/** The seconds of each value of the parameter `span`. */
const SPANS = new Map([
  ["2m", 120],
  ["", RECENT_SECONDS],
  ["1h", 3600],
  ["6h", 21_600],
  ["24h", 86_400],
]);
const LETTER_WIDTH = 6.6;

const spanSeconds = () => SPANS.get(parameter("span")) ?? RECENT_SECONDS;

/** @type {(label: Child, value: string, swatch?: string) => Child} */
const reading = (label, value, swatch) =>
  h("div", swatch && h("i", { class: swatch }), h("span", { class: "cut" }, label), h("b", value));

/**
 * Places the events' marks, and the labels for which there is room.
 * @param {Milestones} events
 * @param {[number, number]} span
 * @param {number} width
 */
function eventLabels(events, span, width) {
  const xOf = (/** @type {number} */ time) => ((time - span[0]) / (span[1] - span[0])) * width;
  /** @type {[number, number][]} */
  const taken = [];
  const take = (/** @type {number} */ left, /** @type {number} */ right) =>
    !taken.some(([a, b]) => left < b && right > a) && taken.push([left, right]) > 0;
  return events.map(({ state, words, when, from, to }) => {
    const [left, right] = [xOf(from), xOf(to)];
    if (!take(left - 8, right + 8)) return null;
    const length = (words.length + when.length + 1) * LETTER_WIDTH + 12;
    const isAfter = right + length < width && take(right + 8, right + length);
    const hasLabel = isAfter || (left - length > 0 && take(left - length, left - 8));
    const style = { left: `${left}px`, ...(state === "draining" && { width: `${right - left}px` }) };
    const side = { class: isAfter ? "after" : "before", style: { left: `${isAfter ? right : left}px` } };
    return [
      h(
        "span",
        { class: state === "draining" ? "during" : "at", style, title: `${words} ${when}` },
        state !== "draining" && mark(state),
      ),
      hasLabel && h("span", side, h("bdi", words), " ", h("span", { class: "ink2" }, when)),
    ];
  });
}

/**
 * Draws deaths and drains through a lane.
 * @param {Milestones} events
 * @returns {NonNullable<Picture["annotate"]>}
 */
const eventLines = (events) => (plot, context) => {
  for (const { state, from, to } of events.filter(({ rank }) => rank <= 3)) {
    Object.assign(context, { strokeStyle: token(toneOf(state)), lineWidth: 1.2 });
    context.setLineDash(state === "down" ? [] : [2, 3]);
    const bottom = plot.bbox.height / devicePixelRatio + (plot.axes[0].show ? 0 : 9);
    for (const time of new Set([from, to])) context.stroke(new Path2D(`M${plot.valToPos(time, "x")} -9V${bottom}`));
  }
};

/**
 * Writes each node's name into its band, at the first place where the band is high enough.
 * @param {ReturnType<typeof clientBands>["bands"]} bands
 * @param {number[]} times
 * @returns {NonNullable<Picture["annotate"]>}
 */
const bandNames = (bands, times) => (plot, context) => {
  Object.assign(context, { font: `12px ${token("mono")}`, textAlign: "left", fillStyle: token("ink") });
  const xs = times.map((time) => plot.valToPos(time, "x"));
  for (const { name, bottom, top } of bands) {
    const width = context.measureText(name).width + 12;
    const [lows, highs] = [bottom, top].map((column) => column.map((value) => plot.valToPos(value ?? 0, "y")));
    for (
      let first = Math.max(
        0,
        xs.findIndex((x) => x >= 0),
      );
      first < xs.length;
      first += 3
    ) {
      const last = xs.findIndex((x) => x > xs[first] + width);
      if (last < 0) break;
      const [low, high] = [Math.min(...lows.slice(first, last + 1)), Math.max(...highs.slice(first, last + 1))];
      if (low - high < 14) continue;
      context.fillText(visible(name), xs[first] + 10, (low + high) / 2);
      break;
    }
  }
};

/**
 * Names the largest bar of messages that were lost because something broke.
 * @param {Prepared} data
 * @returns {NonNullable<Picture["annotate"]>}
 */
const worstLoss =
  ({ lost, losses }) =>
  (plot, context) => {
    const worst = lost.find(({ reason }) => lossTone(reason) === "down");
    if (!worst) return;
    const messages = Math.max(...worst.bars);
    const x = plot.valToPos(losses.times[worst.bars.indexOf(messages)], "x");
    const text = `${count(messages, "message")} lost: ${worst.reason}`;
    const isBefore = x > context.measureText(text).width + 12;
    Object.assign(context, { fillStyle: token("ink2"), textAlign: isBefore ? "right" : "left" });
    if (x >= 0) context.fillText(text, x + (isBefore ? -12 : 12), 12);
  };

/**
 * Prepares the history for drawing.
 * @param {History} history
 * @param {string} nodeId One node, or the empty string for all.
 */
function prepare(history, nodeId) {
  const nodes = history.nodes.filter((node) => !nodeId || node.id === nodeId);
  const steps = settledSteps(history) - (history.step_seconds > 1 && history.times.length > 1 ? 1 : 0);
  const times = history.times.slice(0, steps).map((time) => local(time * 1000) / 1000);
  const end = times.at(-1) ?? Date.now() / 1000;
  /** @type {[number, number]} */
  const span = [end - spanSeconds(), end];
  const isShown = (/** @type {number} */ step) => times[step] >= span[0] - history.step_seconds;
  const column = (/** @type {Measure} */ measure, divisor = 1) =>
    total(nodes, measure, steps).map((value, step) => (value === null || !isShown(step) ? null : value / divisor));
  const losses = lossBars(nodes, times, spanSeconds(), history.step_seconds);
  return {
    times,
    span,
    stepSeconds: history.step_seconds,
    delivered: column("delivered", history.step_seconds),
    received: column("received", history.step_seconds),
    queued: column("queued"),
    connected: column("connected"),
    away: column("away"),
    refused: column("refused"),
    clients: clientBands(history, nodes, steps),
    losses,
    lost: [...losses.reasons]
      .map(([reason, bars]) => ({ reason, bars, all: sum(bars.slice(Math.max(0, losses.barOf(span[0])))) }))
      .filter(({ all }) => all > 0)
      .sort((a, b) => b.all - a.all),
    events: milestones(history, span),
  };
}

/** @typedef {ReturnType<typeof prepare>} Prepared */

/**
 * Shows the lanes' data as tables, at twelve times.
 * @param {Prepared} data
 */
function tables({ times, span, delivered, received, queued, connected, events, lost }) {
  const every = Math.max(1, Math.round((span[1] - span[0]) / 12));
  const rows = times.flatMap((time, step) => {
    const isNewPeriod = Math.floor(time / every) !== Math.floor(times[step - 1] / every);
    const values = [delivered, received, queued, connected].map((column) => number(column[step] ?? 0));
    return time >= span[0] && isNewPeriod ? [[clock(time * 1000), ...values]] : [];
  });
  /** @type {[string, string][]} */
  const columns = ["Delivered/s", "Received/s", "In queues", "Clients"].map((title) => [title, "right"]);
  const told = events.toSorted((a, b) => a.begun - b.begun).map(({ begun, words }) => [clock(begun * 1000), words]);
  return [
    heading("The charts as tables"),
    table("Messages and clients", [["Time"], ...columns], rows),
    table("Events", [["Time", "w3"], ["Event"]], told, "No events."),
    table(
      "Drops",
      [["Reason"], ["Messages", "right"]],
      lost.map(({ reason, all }) => [reason, number(all)]),
      "No drops.",
    ),
  ];
}

/**
 * @param {AbortSignal} signal
 * @param {() => string} nodeId The node to show, or the empty string for the flock.
 */
export function lanes(signal, nodeId) {
  /** @type {Prepared | null} */
  let data = null;
  /** The time that the mouse or the arrow keys point at. @type {{mouse: number | null, keys: number | null}} */
  const cursor = { mouse: null, keys: null };
  const pointed = (/** @type {number | null} */ seconds) => {
    if (cursor.keys !== null || seconds === cursor.mouse) return;
    cursor.mouse = seconds;
    read();
  };
  const charts = [false, false, true].map((isLast) =>
    chart(signal, { sync: "lanes", pointed, hasTimeAxis: isLast, isLow: isLast }),
  );
  const readouts = [0, 1, 2, 3].map(() => h("div", { class: "readout" }));
  const eventLane = h("div", { class: "events" });
  const asTables = h("div", { class: "as-table stack" });

  function read() {
    if (!data) return;
    const { times, losses, lost, stepSeconds } = data;
    const time = cursor.keys ?? cursor.mouse;
    const step = time === null ? -1 : times.findLastIndex((sampled) => sampled <= time + stepSeconds / 2);
    /** @type {(column: Column, format: (value: number) => string, now?: number | null) => string} */
    const value = (column, format, now = latest(column)) => {
      const found = time === null ? now : (column[step] ?? null);
      return found === null ? "–" : format(found);
    };
    show(readouts[0], h("h2", time === null ? "Events" : clock(time * 1000)));
    show(
      readouts[1],
      h("h2", "Messages"),
      reading("delivered", value(data.delivered, rate, lately(data.delivered)), "live"),
      reading("received", value(data.received, rate, lately(data.received)), "ink2"),
      reading("queued", value(data.queued, number)),
    );
    show(
      readouts[2],
      h("h2", "Clients"),
      reading("connected", value(data.connected, number)),
      reading("offline", value(data.away, number)),
      reading(
        time === null ? `refused in ${duration(spanSeconds())}` : "refused",
        value(data.refused, number, sum(data.refused)),
      ),
    );
    const loss = (/** @type {Prepared["lost"][0]} */ { reason, bars, all }) =>
      reading(reason, number(time === null ? all : (bars[losses.barOf(time)] ?? 0)), `thick ${lossTone(reason)}`);
    show(readouts[3], h("h2", "Drops"), lost.length ? lost.slice(0, 3).map(loss) : h("div", "none"));
  }

  function render() {
    const history = spanSeconds() > RECENT_SECONDS ? minutes.value : flock.history;
    if (!history) return;
    data = prepare(history, nodeId());
    const worst = worstLoss(data);
    const { times, span, events, clients, losses, delivered, received } = data;
    const lines = eventLines(events);
    const common = { times, span, format: short, annotate: lines };
    charts[0].update({
      ...common,
      summary: `Messages: ${rate(lately(received))} received, ${rate(lately(delivered))} delivered.`,
      series: [
        { shape: "line", tone: "ink2", values: received },
        { shape: "line", tone: "live", values: delivered },
      ],
      format: rate,
    });
    charts[1].update({
      ...common,
      summary: `Clients by node: ${number(latest(data.connected) ?? 0)} connected.`,
      series: clients.series.length ? clients.series : [{ shape: "line", tone: "live", values: data.connected }],
      annotate: (plot, context) => (bandNames(clients.bands, times)(plot, context), lines(plot, context)),
    });
    const summary = `Drops: ${count(sum(data.lost.map(({ all }) => all)), "message")}.`;
    charts[2].update({
      ...common,
      summary,
      times: losses.times,
      series: losses.series,
      annotate: (plot, context) => (lines(plot, context), worst(plot, context)),
    });
    show(eventLane, eventLabels(events, span, eventLane.clientWidth));
    show(asTables, tables(data));
    if (cursor.keys !== null) moveCursor(cursor.keys);
    read();
  }

  /** @param {number | null} seconds */
  function moveCursor(seconds) {
    cursor.keys = seconds === null || !data ? null : Math.max(data.span[0], Math.min(data.span[1], seconds));
    for (const each of charts) each.point(cursor.keys);
    read();
  }

  /** @param {KeyboardEvent} event */
  function onkeydown(event) {
    if (event.key === "Escape" && cursor.keys !== null) return (event.preventDefault(), moveCursor(null));
    if (!data || (event.key !== "ArrowLeft" && event.key !== "ArrowRight")) return;
    event.preventDefault();
    const steps = (event.key === "ArrowLeft" ? -1 : 1) * (event.shiftKey ? 20 : 1);
    moveCursor((cursor.keys ?? data.span[1]) + steps * data.stepSeconds);
  }

  const loadMinutes = async () =>
    spanSeconds() > RECENT_SECONDS ? /** @type {History} */ (await get("history", { step: "minute" })) : null;
  const minutes = watch(signal, 20_000, loadMinutes, render);
  let drawn = "";
  onFlock(signal, () => {
    const wanted = [flock.history?.now_ms, flock.history?.times.length, token("ink"), nodeId()].join();
    if (wanted !== drawn) render();
    drawn = wanted;
  });
  onAddress(signal, ["span"], minutes.refresh);
  onResize(eventLane, signal, render);

  const spans = [...SPANS].map(
    ([value, seconds]) => /** @type {[string, string]} */ ([value, `last ${duration(seconds)}`]),
  );
  const plots = h(
    "div",
    {
      class: "plots",
      tabindex: 0,
      role: "group",
      "aria-label": "Time charts. Arrow keys move along the time axis.",
      onkeydown,
      onblur: () => moveCursor(null),
    },
    [eventLane, ...charts.map((each) => each.element)].map((plot, index) =>
      h("div", { class: "lane" }, readouts[index], plot),
    ),
  );
  return [
    h("div", { class: "lanes" }, plots, h("div", { class: "span" }, choice(signal, "span", "Time span", spans))),
    asTables,
  ];
}
