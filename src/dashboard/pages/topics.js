// The page Topics: the retained tree, one value with a line for a number in it, and live messages.

import { here, onAddress, parameter, to } from "../core/address.js";
import { get, remove } from "../core/api.js";
import { h, show } from "../core/dom.js";
import { flock } from "../core/flock.js";
import { bytes, count, duration } from "../core/format.js";
import { watch } from "../core/watch.js";
import { publish } from "../parts/changes.js";
import { chart } from "../parts/chart.js";
import { action, field } from "../parts/controls.js";
import { ask } from "../parts/dialogs.js";
import { numbersOf, readable } from "../parts/payload.js";
import { clientLink, hint, name, problem, sentence } from "../parts/text.js";
import { liveMessages } from "./topic_live.js";
import { topicTree } from "./topic_tree.js";

/** @import { Payload } from "../core/types.js" */

const PAYLOAD_BYTES = 65_536;
const SAMPLES_MAX = 1200;

/** @returns {Promise<Payload | null>} */
async function loadRetained() {
  const topic = parameter("topic");
  if (!topic) return null;
  const { retained } = await get("retained", {
    filter: topic,
    limit: 1,
    payload: flock.rights.may_change ? PAYLOAD_BYTES : null,
  });
  return retained[0]?.topic === topic ? retained[0] : null;
}

/**
 * @param {string} topic
 * @param {() => void} done
 */
const removeRetained = (topic, done) =>
  ask({
    title: ["Remove ", name(topic), "?"],
    text: "All nodes delete the retained message of this topic. Subscribers are not told.",
    verb: "Remove",
    danger: true,
    async run() {
      await remove("retained", { topic });
      done();
      return ["The retained message of ", name(topic), " is removed."];
    },
  });

/**
 * @param {string} topic
 * @param {Payload | null} retained
 * @param {() => void} changed
 */
function topicTitle(topic, retained, changed) {
  const last = topic.lastIndexOf("/") + 1;
  const expiry = retained?.expires_in_seconds
    ? `expires in ${duration(retained.expires_in_seconds)}`
    : "does not expire";
  const about = retained
    ? [
        `${bytes(retained.payload_bytes)}, QoS ${retained.qos}, `,
        retained.publisher && ["from ", clientLink(retained.publisher), ", "],
        expiry,
      ]
    : "This topic has no retained message.";
  const preset = { payload: retained?.payload_truncated ? "" : retained?.payload, retain: retained !== null };
  return [
    h(
      "div",
      h("h1", { class: "topic" }, h("span", { class: "ink2" }, topic.slice(0, last)), topic.slice(last)),
      hint(about),
    ),
    h(
      "div",
      { class: "actions" },
      action("Publish…", () => publish(topic, preset, changed)),
      h("a", { class: "button", href: to("why", { topic }) }, "Who gets it?"),
      retained && action("Remove…", () => removeRetained(topic, changed), "danger"),
    ),
  ];
}

/**
 * @param {{topics: number} | undefined} top
 * @param {() => void} changed
 */
function overallTitle(top, changed) {
  const advice = "Choose a topic to read its value. A message that you publish with “Retain it” appears in the tree.";
  const said =
    top && !parameter("find") ? `${count(top.topics, "topic has", "topics have")} a retained message.` : "Topics";
  const example = () => publish("hello/world", { payload: '{"c": 22.4}', retain: true }, changed);
  return [h("div", sentence(said), hint(advice)), h("div", { class: "actions" }, action("Publish…", example))];
}

/** @type {import("../main.js").Page["mount"]} */
export function mount(root, signal) {
  /** The numbers of the chosen topic since it was chosen. @type {{time: number, numbers: Map<string, number>}[]} */
  let samples = [];
  /** The newest live message of the chosen topic, shown if none is retained. @type {Payload | null} */
  let newest = null;
  const [back, title, trouble] = [h("div", { class: "phone-only" }), h("div", { class: "title" }), h("div")];
  const [text, caption] = [h("pre", { class: "payload", tabindex: 0 }), h("p", { class: "hint" })];
  const line = chart(signal, { hasTimeAxis: true, floats: true });
  const trend = h("div", caption, line.element);
  const value = h("div", { class: "halves" }, text, trend);
  const tree = topicTree(signal, () => render());
  const retained = watch(signal, 1000, loadRetained, () => (sample(retained.value ?? newest), render()));
  const live = liveMessages(signal, (message) => message.topic === parameter("topic") && (newest = message));
  const search = field(signal, "find", {
    "aria-label": "Topic or filter",
    placeholder: "Topic or filter, such as sensors/+/state",
  });
  const toLive = h("a", { class: "phone-only pager", href: to("topics", { live: "#" }) }, "Live messages ›");
  const top = h("div", { class: "top" }, h("div", { class: "search" }, search), toLive, tree.head);
  const detail = h("div", { class: "detail stack", tabindex: 0 }, back, title, trouble, value, live);
  const split = h(
    "div",
    { class: "split topics" },
    h("div", { class: "side" }, top, h("div", { class: "rows" }, tree.rows)),
    detail,
  );

  /** @param {Payload | null} message */
  function sample(message) {
    if (message) samples = [...samples.slice(-SAMPLES_MAX), { time: Date.now() / 1000, numbers: numbersOf(message) }];
  }

  /** @param {string} path */
  function drawLine(path) {
    show(caption, h("strong", { class: "ink" }, name(path)), " since this topic was opened");
    const end = samples[samples.length - 1].time;
    line.update({
      summary: `The number ${path} over time.`,
      times: samples.map(({ time }) => time),
      series: [{ shape: "line", tone: "live", values: samples.map(({ numbers }) => numbers.get(path) ?? null) }],
      span: [Math.min(samples[0].time, end - 20), end],
      format: (number) => String(Number(number.toPrecision(5))),
    });
  }

  function render() {
    const topic = parameter("topic");
    const message = retained.value ?? newest;
    const changed = () => (retained.refresh(), tree.refresh());
    split.classList.toggle("chosen", topic !== "" || parameter("live") !== "");
    show(back, h("a", { class: "back", href: here({ topic: null, live: null, plot: null }) }, "‹ Topics"));
    show(title, topic ? topicTitle(topic, retained.value, changed) : overallTitle(tree.top(), changed));
    show(trouble, problem(retained.failure));
    value.hidden = message?.payload === undefined && message?.payload_base64 === undefined;
    if (!message || value.hidden) return;
    const paths = [...(samples.at(-1)?.numbers.keys() ?? [])];
    const path = paths.includes(parameter("plot")) ? parameter("plot") : paths[0];
    show(text, readable(message, path));
    trend.hidden = path === undefined;
    if (path !== undefined) drawLine(path);
  }

  root.append(split);
  onAddress(signal, ["topic"], () => (([samples, newest] = [[], null]), retained.reset()));
  onAddress(signal, [], render);
  render();
}
