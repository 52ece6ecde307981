// The page Alarms: each alarm with its sentence and its remedy, and the events of the last day.

import { to } from "../core/address.js";
import { get } from "../core/api.js";
import { h, show } from "../core/dom.js";
import { flock, local, onFlock } from "../core/flock.js";
import { clock, count, duration, words } from "../core/format.js";
import { watch } from "../core/watch.js";
import { heading, table } from "../parts/controls.js";
import { marked } from "../parts/marks.js";
import { hint, missing, name, names, problem, prose, sentence } from "../parts/text.js";

/** @import { Alarm, History } from "../core/types.js" */

/** The mark of each kind of event. All others get that of a healthy state. @type {Record<string, string>} */
const EVENT_MARKS = {
  node_down: "down",
  node_suspect: "suspect",
  node_left: "left",
  node_forgotten: "left",
  node_joined: "joining",
  drain_begun: "draining",
  partition_suspected: "warning",
  alarm_raised: "warning",
};

/**
 * Links to the page on which an alarm can be looked into.
 * @param {Alarm} alarm
 */
function lead(alarm) {
  if (alarm.name === "slow_subscribers")
    return h("a", { href: to("clients", { state: "slow" }) }, "Show the slow clients");
  if (alarm.name.startsWith("bridge_")) return h("a", { href: to("bridges") }, "Show the bridges");
  if (alarm.name === "restart_needed") return h("a", { href: to("settings") }, "Show the settings");
  return h("a", { href: to("node", { node: alarm.node_id }) }, "Show ", h("bdi", alarm.node));
}

/** @param {Alarm} alarm */
function alarmItem(alarm) {
  const since = `Since ${clock(local(alarm.since_ms))}, for ${duration((Date.now() - local(alarm.since_ms)) / 1000)}. Seen by `;
  return h(
    "li",
    { class: "alarm", "data-key": `${alarm.name} ${alarm.node_id} ${alarm.subject}` },
    marked(alarm.severity),
    h(
      "div",
      h("h2", prose(alarm.text)),
      h("p", prose(alarm.remedy)),
      hint(name(alarm.name), " · ", since, names(alarm.seen_by), "."),
    ),
    lead(alarm),
  );
}

/** @param {Alarm[]} alarms */
function verdict(alarms) {
  if (alarms.length === 0) return "No alarms. The cluster is healthy.";
  const critical = alarms.filter(({ severity }) => severity === "critical").length;
  const warnings = alarms.length - critical;
  const parts = [critical && count(critical, "critical alarm"), warnings && count(warnings, "warning")];
  return `${parts.filter(Boolean).join(" and ")} ${alarms.length === 1 ? "needs" : "need"} attention.`;
}

/** @type {import("../main.js").Page["mount"]} */
export function mount(root, signal) {
  const day = watch(signal, 10_000, () => /** @type {Promise<History>} */ (get("history", { step: "minute" })), render);

  function render() {
    const alarms = flock.alarms?.alarms;
    const events = day.value?.events.slice(-100).reverse();
    const rows = events?.map(({ at_ms: atMs, kind, text }) => [
      clock(local(atMs)),
      marked(EVENT_MARKS[kind] ?? "healthy", words(kind)),
      prose(text),
    ]);
    const about = hint(
      "Each node checks its peers, disk, certificates, limits and drops. An alarm clears automatically when its cause is resolved.",
    );
    show(
      root,
      h(
        "div",
        { class: "sky stack" },
        h("div", { class: "title" }, h("div", sentence(alarms ? verdict(alarms) : "Alarms"), about)),
        missing(flock.alarms?.unreachable, "own alarms"),
      ),
      h(
        "div",
        { class: "paper stack" },
        h("ul", alarms?.map(alarmItem)),
        h(
          "section",
          heading("The last 24 hours"),
          problem(day.failure),
          table(
            "Events",
            [
              ["Time", "w2 ink2"],
              ["Event", "w3 wide-only"],
              ["What happened", "wrap"],
            ],
            rows,
            "No events.",
          ),
        ),
      ),
    );
  }

  onFlock(signal, render);
  render();
}
