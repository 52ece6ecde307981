// Shows a sample of the messages that match a filter now.

import { onAddress, parameter, to } from "../core/address.js";
import { follow } from "../core/api.js";
import { h, show } from "../core/dom.js";
import { flock, local } from "../core/flock.js";
import { capital, clock, number, rate } from "../core/format.js";
import { visible } from "../core/visible.js";
import { button, field, table } from "../parts/controls.js";
import { brief } from "../parts/payload.js";
import { clientLink, hint, missing, problem, prose } from "../parts/text.js";

/** @typedef {import("../core/types.js").Payload & {at_ms: number, topic: string, retain: boolean}} LiveMessage */
/** @typedef {{matched: number, shown: number, ms: number, unreachable: import("../core/types.js").Unreachable[]}} LiveRate */

const ROWS_MAX = 50;
const DRAW_PAUSE_MS = 250;

/** The filter to watch: the one in the address, or else the chosen topic with all below it. */
const filter = () => parameter("live") || (parameter("topic") ? `${parameter("topic")}/#` : "#");

/** @param {LiveMessage} message */
function cells(message) {
  const { at_ms: atMs, topic, publisher, retain, qos } = message;
  const common = filter().replace(/[+#].*/s, "");
  const known = topic.startsWith(common) ? common.length : 0;
  const path = h("code", { title: topic }, h("span", { class: "ink2" }, topic.slice(0, known)), topic.slice(known));
  return [
    h("code", clock(local(atMs), true)),
    h("a", { class: "quiet", href: to("topics", { topic, live: filter() }) }, path),
    h("code", { title: message.payload }, brief(message)),
    publisher && clientLink(publisher),
    [retain && h("span", { class: "ink2" }, "retained "), qos],
  ];
}

/** @param {LiveRate | null} flow */
function flowText(flow) {
  if (!flow) return "";
  if (flow.matched === 0) return "No message matches now";
  const share = flow.matched / Math.max(1, flow.shown);
  return `${rate((flow.matched * 1000) / Math.max(1, flow.ms))} match${share >= 1.5 ? `, 1 in ${number(share)} is shown` : ""}`;
}

/** @param {AbortSignal} signal */
export function liveMessages(signal) {
  /** @type {LiveMessage[]} */
  let messages = [];
  /** @type {LiveRate | null} */
  let flow = null;
  /** @type {Error | null} */
  let failure = null;
  let isPaused = false;
  let stream = new AbortController();
  let timer = 0;
  const input = field(signal, "live", { "aria-label": "Filter of the live messages" });
  const [status, pause, body] = [h("div"), h("span"), h("div", { class: "live-rows stack" })];

  function render() {
    timer = 0;
    input.placeholder = visible(filter());
    show(status, isPaused ? "Paused" : flowText(flow));
    if (!flock.rights.may_change) return show(body, hint(prose(capital(flock.rights.reason ?? ""))));
    show(
      pause,
      button(isPaused ? "Resume" : "Pause", () => ((isPaused = !isPaused), connect())),
    );
    /** @type {[string, string?][]} */
    const columns = [
      ["Time", "w2 ink2 wide-only"],
      ["Topic"],
      ["Payload"],
      ["From", "w2 ink2 wide-only"],
      ["QoS", "w1 right wide-only"],
    ];
    const rows = table("Live messages", columns, messages.map(cells), "Messages appear here as they are published.");
    show(body, problem(failure), missing(flow?.unreachable, "messages"), rows);
  }

  function connect() {
    stream.abort();
    stream = new AbortController();
    [flow, failure] = [null, null];
    render();
    if (isPaused || !flock.rights.may_change) return;
    /** @type {(name: string, data: any) => void} */
    const received = (name, data) => {
      failure = null;
      if (name === "rate") flow = data;
      if (name === "message") {
        messages = [data, ...messages].sort((a, b) => b.at_ms - a.at_ms).slice(0, ROWS_MAX);
      }
      timer ||= window.setTimeout(render, DRAW_PAUSE_MS);
    };
    void follow(
      "live",
      { filter: filter() },
      AbortSignal.any([signal, stream.signal]),
      received,
      (error) => ((failure = error), render()),
    );
  }

  let watched = filter();
  onAddress(signal, ["live", "topic"], () => {
    if (watched === filter()) return;
    [watched, messages] = [filter(), []];
    connect();
  });
  connect();
  return h("section", h("div", { class: "heading live-head" }, h("h2", "Live"), input, status, pause), body);
}
