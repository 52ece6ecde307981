// The page Traces: each step of a client's packets or a topic's messages over all nodes, in order.

import { onAddress, parameter, to } from "../core/address.js";
import { failureOf, get, remove, segment } from "../core/api.js";
import { h, show } from "../core/dom.js";
import { flock, local } from "../core/flock.js";
import { capital, clock, count, duration, number, words } from "../core/format.js";
import { watch } from "../core/watch.js";
import { startTrace } from "../parts/changes.js";
import { action, button, table } from "../parts/controls.js";
import { ask, toast } from "../parts/dialogs.js";
import { marked } from "../parts/marks.js";
import { clientLink, hint, missing, name, note, problem, prose, sentence } from "../parts/text.js";

/** @import { Unreachable } from "../core/types.js" */
/** @typedef {{id: string, client: string | null, topic: string | null, running: boolean, started_ms: number, seconds_left: number, steps: number}} Trace */
/** @typedef {{time_us: number, node: string, kind: string, packet?: string, client?: string, topic?: string, message?: string, peer?: string, detail?: string}} Step */
/** @typedef {{trace: Trace, steps: Step[], cursor: string, more: boolean, done: boolean, missed: number, unreachable: Unreachable[]}} Reading */

const STEPS_KEPT = 20_000;
const STEPS_SHOWN = 300;
const PAGES_AT_ONCE = 10;
/** The mark of each kind of step. All others get an arrow. @type {Record<string, string>} */
const MARKS = {
  dropped: "dropped",
  closed: "away",
  queued: "waiting",
  sent: "sent",
  acknowledged: "delivered",
  accepted: "live",
};

const askForTrace = () =>
  ask({
    title: "Start a trace",
    text: "A trace records packets and the steps of messages on all nodes, without passwords and payloads.",
    fields: [
      {
        name: "kind",
        label: "Follow",
        options: [
          ["client", "a client"],
          ["topic", "a topic filter"],
        ],
      },
      { name: "subject", label: "Client ID or filter", required: true },
      {
        name: "seconds",
        label: "Duration",
        value: "300",
        options: [
          ["60", "1 min"],
          ["300", "5 min"],
          ["3600", "1 hour"],
        ],
      },
    ],
    verb: "Start",
    run: ({ kind, subject, seconds }) => startTrace({ [kind]: subject, seconds: Number(seconds) }),
  });

/**
 * Reads the steps that have come since the last reading.
 * @param {string} id
 * @param {Reading | null} before
 * @returns {Promise<Reading | null>}
 */
async function readOn(id, before) {
  let reading = before;
  for (let page = 0; page < PAGES_AT_ONCE && !reading?.done; page++) {
    /** @type {Reading} */
    const fresh = await get(`traces/${segment(id)}`, { cursor: reading?.cursor, limit: 2000 });
    const steps = [...(reading?.steps ?? []), ...fresh.steps];
    const missed = (reading?.missed ?? 0) + fresh.missed + Math.max(0, steps.length - STEPS_KEPT);
    reading = { ...fresh, steps: steps.slice(-STEPS_KEPT), missed };
    if (!fresh.more) break;
  }
  return reading;
}

/**
 * Saves the steps as lines of JSON.
 * @param {Reading} reading
 */
function save({ trace, steps }) {
  const href = URL.createObjectURL(new Blob(steps.map((step) => `${JSON.stringify(step)}\n`)));
  h("a", { href, download: `trace-${trace.id}.jsonl` }).click();
  URL.revokeObjectURL(href);
}

/** @param {Step} step */
function stepRow({ time_us: timeUs, node, kind, packet, client, topic, message, peer, detail }) {
  const word = packet ? `${packet} ${kind === "packet_in" ? "in" : "out"}` : words(kind);
  return [
    h("code", clock(local(timeUs / 1000), true)),
    name(node),
    marked(MARKS[kind] ?? "arrow", word),
    client ? clientLink(client) : peer && name(peer),
    message ? h("a", { href: to("why", { message }) }, name(topic ?? message)) : name(topic),
    name(detail),
  ];
}

/**
 * @param {Reading} reading
 * @param {() => unknown} changed
 */
function oneTrace(reading, changed) {
  const { trace, steps, missed, unreachable } = reading;
  const stop = () =>
    remove(`traces/${segment(trace.id)}`).then(changed, (error) => toast(capital(failureOf(error).message)));
  const state = trace.running ? `The trace runs for another ${duration(trace.seconds_left)}.` : "The trace has ended.";
  const order =
    steps.length > STEPS_SHOWN
      ? ` The newest ${STEPS_SHOWN} steps are shown, newest first. The file has all.`
      : " The newest step is first.";
  const title = h(
    "div",
    { class: "title" },
    h(
      "div",
      sentence(`${count(steps.length, "step")} of `, name(trace.client ?? trace.topic), "."),
      hint(state, order),
    ),
    h(
      "div",
      { class: "actions" },
      button("Save as file", () => save(reading)),
      trace.running && action("Stop", stop),
    ),
  );
  /** @type {[string, string?][]} */
  const columns = [
    ["Time", "w2 ink2"],
    ["Node", "w2 wide-only"],
    ["Step", "w3"],
    ["Client or peer", "w3 wide-only"],
    ["Topic"],
    ["Detail", "ink2 wide-only"],
  ];
  return [
    [title, missed > 0 && note("warn", `${count(missed, "older step")} did not fit.`), missing(unreachable, "steps")],
    table("Steps", columns, steps.slice(-STEPS_SHOWN).reverse().map(stepRow), "Nothing has happened yet."),
  ];
}

/** @param {Trace[] | undefined} traces */
function allTraces(traces) {
  const running = traces?.filter((trace) => trace.running).length;
  const said =
    running === undefined
      ? "Traces"
      : running
        ? `${count(running, "trace is running", "traces are running")}.`
        : "No trace is running.";
  const about = flock.rights.may_change
    ? "A trace follows one client or topic across all nodes. It can be read for an hour after its end."
    : prose(capital(flock.rights.reason ?? ""));
  const rows = traces?.map((trace) => [
    h("a", { href: to("traces", { trace: trace.id }) }, name(trace.client ?? trace.topic)),
    trace.running ? marked("live", `${duration(trace.seconds_left)} left`) : marked("left", "ended"),
    clock(local(trace.started_ms)),
    number(trace.steps),
  ]);
  return [
    h("div", { class: "title" }, h("div", sentence(said), hint(about)), action("Start a trace…", askForTrace, "main")),
    flock.rights.may_change &&
      table(
        "Traces",
        [["Client or topic"], ["State", "w3"], ["Started", "w2 wide-only"], ["Steps", "w1 right"]],
        rows,
        "No traces.",
      ),
  ];
}

/** @type {import("../main.js").Page["mount"]} */
export function mount(root, signal) {
  /** @returns {Promise<{traces: Trace[]} | null>} */
  const loadList = async () => (parameter("trace") || !flock.rights.may_change ? null : get("traces"));
  const list = watch(signal, 2000, loadList, render);
  /** @type {import("../core/watch.js").Watch<Reading | null>} */
  const reading = watch(
    signal,
    1000,
    async () => (parameter("trace") ? readOn(parameter("trace"), reading.value) : null),
    render,
  );

  function render() {
    const isOne = parameter("trace") !== "";
    const [top, body] = reading.value
      ? oneTrace(reading.value, reading.refresh)
      : isOne
        ? [sentence("Trace")]
        : allTraces(list.value?.traces);
    const back = isOne && h("a", { class: "back", href: to("traces") }, "‹ Traces");
    show(
      root,
      h("div", { class: "sky stack" }, back, top, problem(reading.failure ?? list.failure)),
      h("div", { class: "paper" }, body),
    );
  }

  onAddress(signal, ["trace"], () => (reading.reset(), list.refresh()));
  render();
}
