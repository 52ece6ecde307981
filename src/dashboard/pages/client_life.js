// Draws a client's last 24 hours: its stays at nodes, the end of each, and the messages that waited.

import { classes, h, show } from "../core/dom.js";
import { local } from "../core/flock.js";
import { clock, count, duration, number, short, sum, words } from "../core/format.js";
import { chart } from "../parts/chart.js";
import { heading, table } from "../parts/controls.js";
import { mark } from "../parts/marks.js";
import { hint, name } from "../parts/text.js";

/** @import { ClientHistory, Session } from "../core/types.js" */
/** @typedef {{node: string, from: number, to: number, reason: string | null}} Stay */

/** The axis has the shortest of these spans, in seconds, that holds all events. */
const SPANS = [120, 600, 3600, 21_600, 86_400];
const QUEUE_SLOT_MS = 300_000;
const LETTER_WIDTH = 6.6;

/**
 * The mark and the words for the end of a stay.
 * @param {Stay} stay
 */
function endOf({ node, reason }) {
  /** @type {Record<string, string[]>} */
  const known = {
    node_down: ["down", `${node} stopped responding`],
    ServerMoved: ["draining", `${node} drained`],
    UseAnotherServer: ["draining", `${node} drained`],
    ServerShuttingDown: ["left", `${node} stopped`],
    disconnect: ["away", "disconnected normally"],
    KeepAliveTimeout: ["away", "keep alive timeout"],
    SessionTakenOver: ["arrow", "reconnected"],
    AdministrativeAction: ["down", "disconnected by an operator"],
  };
  return known[reason ?? ""] ?? ["away", words(reason ?? "")];
}

/**
 * Pairs each connection with its end. The end at the old node may be recorded after the start at the new one.
 * @param {ClientHistory} history
 * @param {Session | undefined} session
 */
function staysOf({ events, now_ms: nowMs }, session) {
  /** @type {Stay[]} */
  const stays = [];
  for (const { at_ms: atMs, node, kind, reason } of events) {
    if (kind === "connected") stays.push({ node, from: atMs, to: nowMs, reason: null });
    const open = kind === "disconnected" && stays.findLast((stay) => stay.node === node && stay.reason === null);
    if (open) Object.assign(open, { to: atMs, reason });
  }
  stays.forEach((stay, index) => (stay.to = Math.min(stay.to, stays[index + 1]?.from ?? nowMs)));
  if (session?.connection && stays.at(-1)?.reason !== null) {
    stays.push({
      node: session.node,
      from: nowMs - 1000 * (session.connection.connected_seconds ?? 0),
      to: nowMs,
      reason: null,
    });
  }
  return stays;
}

/**
 * @param {Stay[]} stays
 * @param {(ms: number) => number} xOf
 * @param {number} width
 */
function bars(stays, xOf, width) {
  let free = Infinity;
  return stays.toReversed().map((stay) => {
    const [left, right] = [Math.min(xOf(stay.from), width - 3), xOf(stay.to)];
    const style = { left: `${left}px`, width: `${right - left}px` };
    const bar = h(
      "code",
      { class: classes("stay", stay.reason === "node_down" && "lost"), style, title: stay.node },
      right - left > 48 && stay.node,
    );
    if (stay.reason === null || right + 8 > free) return bar;
    const [state, text] = endOf(stay);
    const length = text.length * LETTER_WIDTH + 16;
    const isAfter = right + length < Math.min(free, width);
    const isBefore = !isAfter && right - length > Math.max(0, left - 40);
    free = right - (isBefore ? length : 8);
    const end = { class: classes("end", isBefore && "before"), style: { left: `${right}px` }, title: text };
    return [bar, h("span", end, mark(state), (isAfter || isBefore) && h("bdi", text))];
  });
}

/** @param {AbortSignal} signal */
export function life(signal) {
  const [title, asTable] = [h("div"), h("div", { class: "as-table" })];
  const strip = h("div", { class: "life", role: "img" });
  const queue = chart(signal, { hasTimeAxis: true, isLow: true });
  const element = h("section", title, strip, hint("Queue depth (5-minute maximum)"), queue.element, asTable);

  /**
   * @param {ClientHistory | null} history
   * @param {Session | undefined} session
   */
  function update(history, session) {
    const all = history ? staysOf(history, session) : [];
    element.hidden = all.length === 0;
    if (!history || element.hidden) return;
    const nowMs = history.now_ms;
    const seconds = SPANS.find((span) => nowMs - all[0].from < span * 1000) ?? 86_400;
    const startMs = nowMs - seconds * 1000;
    const stays = all
      .filter((stay) => stay.to > startMs)
      .map((stay) => ({ ...stay, from: Math.max(stay.from, startMs) }));
    const connected = duration(sum(stays.map((stay) => stay.to - stay.from)) / 1000);
    const summary = `connected ${connected}, on ${count(new Set(stays.map((stay) => stay.node)).size, "node")}`;
    show(title, heading(`Last ${seconds === 86_400 ? "24 hours" : duration(seconds)}`, summary));
    strip.setAttribute("aria-label", `The client was ${summary}.`);
    const width = strip.clientWidth;
    show(
      strip,
      bars(stays, (ms) => ((ms - startMs) / (nowMs - startMs)) * width, width),
    );

    const firstMs = stays[0]?.from ?? startMs;
    const edges = history.queue.flatMap(({ at_ms: atMs }) => [atMs, atMs + QUEUE_SLOT_MS]);
    const times = [firstMs, ...new Set(edges.filter((ms) => ms > firstMs && ms < nowMs))].sort((a, b) => a - b);
    const valueAt = (/** @type {number} */ ms) =>
      history.queue.findLast(({ at_ms: atMs }) => atMs <= ms && ms < atMs + QUEUE_SLOT_MS)?.longest ?? 0;
    const values = [...times.map(valueAt), session?.queued ?? 0];
    queue.update({
      summary: `At most ${number(Math.max(...values))} messages were queued.`,
      times: [...times, nowMs].map((ms) => local(ms) / 1000),
      series: [{ shape: "steps", tone: "warn", values }],
      span: [local(startMs) / 1000, local(nowMs) / 1000],
      format: short,
    });
    const rows = stays.map((stay) => [
      name(stay.node),
      clock(local(stay.from)),
      stay.reason === null ? "–" : `${clock(local(stay.to))}, ${endOf(stay)[1]}`,
    ]);
    show(asTable, table("Connections by node", [["Node"], ["From"], ["Until"]], rows));
  }

  return { element, update };
}
