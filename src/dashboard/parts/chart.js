// Draws one chart over time with uPlot, in the colours of the present theme.

import { h, isPhone, onResize, token } from "../core/dom.js";
import { onFlock } from "../core/flock.js";
import { tick } from "../core/format.js";
import uPlot from "../vendor/uPlot.esm.js";

/**
 * @typedef {object} Series
 * @property {"line" | "area" | "bars" | "steps"} shape
 * @property {string} tone
 * @property {(number | null)[]} values
 */

/**
 * @typedef {object} Picture
 * @property {string} summary One sentence for screen readers.
 * @property {number[]} times Unix seconds of the reader's clock.
 * @property {Series[]} series Painted in this order.
 * @property {[number, number]} span
 * @property {(value: number) => string} format
 * @property {(plot: uPlot, context: CanvasRenderingContext2D) => void} [annotate] Draws in CSS pixels of the plot area.
 */

/**
 * Rounds the top of an axis up to a number whose half is round too.
 * @param {number} value
 */
function ceiling(value) {
  const power = 10 ** Math.floor(Math.log10(Math.max(1, value)));
  const steps = power > 1 ? [1, 1.2, 1.6, 2, 3, 4, 5, 6, 8, 10] : [2, 4, 6, 8, 10];
  return power * (steps.find((step) => step * power >= value) ?? 10);
}

/** The pixels at the end of the time axis that the word "now" needs. */
const NOW_WIDTH = 60;

/** @type {(plot: uPlot, time: number) => number} */
const roomAfter = ({ width, scales: { x } }, time) => (width * ((x.max ?? 0) - time)) / ((x.max ?? 1) - (x.min ?? 0));

/**
 * @param {Series} series
 * @returns {uPlot.Series}
 */
function styleOf({ shape, tone }) {
  const colour = token(tone);
  const styles = {
    line: { stroke: colour, width: 1.5 },
    area: { stroke: token("paper"), width: 0.75, fill: colour },
    bars: { fill: colour, width: 0, paths: uPlot.paths.bars?.({ size: [0.85, 12] }) },
    steps: { stroke: colour, width: 1.5, fill: `${colour}33`, paths: uPlot.paths.stepped?.({ align: 1 }) },
  };
  return { ...styles[shape], points: { show: false } };
}

/**
 * @param {AbortSignal} signal
 * @param {object} [options]
 * @param {boolean} [options.hasTimeAxis]
 * @param {boolean} [options.isLow] A low chart has no tick in the middle.
 * @param {boolean} [options.floats] The axis fits the values instead of starting at 0.
 * @param {string} [options.sync] Charts with the same key share their cursor.
 * @param {(seconds: number | null) => void} [options.pointed] Receives the time below the cursor.
 */
export function chart(signal, { hasTimeAxis = false, isLow = false, floats = false, sync, pointed } = {}) {
  const element = h("div", { class: isLow ? "plot low" : "plot", role: "img" });
  /** @type {uPlot | null} */
  let plot = null;
  /** @type {Picture | null} */
  let picture = null;
  let look = "";

  /** @param {uPlot} drawn */
  function annotate(drawn) {
    const { ctx: context, bbox } = drawn;
    context.save();
    context.translate(bbox.left, bbox.top);
    context.scale(devicePixelRatio, devicePixelRatio);
    Object.assign(context, { font: `12px ${token("sans")}`, textBaseline: "middle", textAlign: "right" });
    if (hasTimeAxis) {
      context.fillStyle = token("ink");
      context.fillText("now", bbox.width / devicePixelRatio, bbox.height / devicePixelRatio + 15);
    }
    picture?.annotate?.(drawn, context);
    context.restore();
  }

  /** @returns {uPlot.Axis[]} */
  function axes() {
    const common = { stroke: token("ink2"), font: `12px ${token("sans")}` };
    const rule = { stroke: token("line"), width: 1 };
    /** @type {uPlot.Axis.DynamicValues} */
    const times = (drawn, ticks, _axis, _space, step) =>
      ticks.map((time) => (roomAfter(drawn, time) < NOW_WIDTH ? "" : tick(time * 1000, step)));
    return [
      {
        ...common,
        show: hasTimeAxis,
        size: 26,
        space: 90,
        grid: { show: false },
        ticks: { ...rule, size: 4 },
        values: times,
      },
      {
        ...common,
        size: isPhone() ? 44 : 52,
        grid: rule,
        ticks: { show: false },
        space: 28,
        ...(!floats && { splits: (_drawn, _axis, _min, max) => (isLow ? [0, max] : [0, max / 2, max]) }),
        values: (_drawn, ticks) => ticks.map((value) => (value ? picture?.format(value) : "0") ?? ""),
      },
    ];
  }

  /** @param {Picture} fresh */
  function update(fresh) {
    picture = fresh;
    element.setAttribute("aria-label", fresh.summary);
    const size = { width: element.clientWidth, height: element.clientHeight };
    if (!size.width) return;
    /** @type {uPlot.AlignedData} */
    const data = [fresh.times, ...fresh.series.map((series) => series.values)];
    const wanted = JSON.stringify([size, token("ink"), fresh.series.map(({ shape, tone }) => shape + tone)]);
    if (plot && wanted === look) return plot.setData(data);
    look = wanted;
    plot?.destroy();
    /** @type {uPlot.Options} */
    const options = {
      ...size,
      padding: [9, 0, hasTimeAxis ? 0 : 9, 0],
      legend: { show: false },
      cursor: {
        show: Boolean(pointed),
        y: false,
        points: { show: false },
        drag: { x: false },
        sync: sync ? { key: sync } : undefined,
      },
      scales: {
        x: { range: () => picture?.span ?? fresh.span },
        y: floats ? {} : { range: (_drawn, _min, max) => [0, ceiling(max ?? 0)] },
      },
      axes: axes(),
      series: [{}, ...fresh.series.map(styleOf)],
      hooks: {
        draw: [annotate],
        setCursor: [
          (drawn) => pointed?.((drawn.cursor.left ?? -1) < 0 ? null : drawn.posToVal(drawn.cursor.left ?? 0, "x")),
        ],
      },
    };
    plot = new uPlot(options, data, element);
  }

  /**
   * Moves the cursor to a time, or hides it.
   * @param {number | null} seconds
   */
  const point = (seconds) =>
    plot?.setCursor({ left: seconds === null ? -10 : plot.valToPos(seconds, "x"), top: 10 }, false);

  onResize(element, signal, () => picture && update(picture));
  onFlock(signal, () => picture && !look.includes(token("ink")) && update(picture));
  signal.addEventListener("abort", () => plot?.destroy());
  return { element, update, point };
}
