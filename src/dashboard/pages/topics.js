// The page Topics: the tree of all topics, one topic's value, history and charts, and live messages.

import { here, onAddress, parameter, to } from "../core/address.js";
import { failureOf, get, remove } from "../core/api.js";
import { h, show } from "../core/dom.js";
import { bytes, capital, count, duration, number } from "../core/format.js";
import { watch } from "../core/watch.js";
import { publish } from "../parts/changes.js";
import { action, field } from "../parts/controls.js";
import { ask, toast } from "../parts/dialogs.js";
import { hint, name, names, problem, sentence } from "../parts/text.js";
import { TopicHistory } from "./topic_history.js";
import { liveMessages } from "./topic_live.js";
import { topicRate, topicTree, topicsIn } from "./topic_tree.js";
import { topicValue } from "./topic_value.js";

/** @import { Unreachable } from "../core/types.js" */
/** @import { Branch, Sums } from "./topic_tree.js" */

/**
 * @param {string} topic
 * @param {() => void} done
 */
const removeRetained = (topic, done) =>
  ask({
    title: ["Remove ", name(topic), "?"],
    text: "All nodes delete the retained message of this topic. Subscribers are not notified.",
    verb: "Remove",
    danger: true,
    async run() {
      await remove("retained", { topic });
      done();
      return ["The retained message of ", name(topic), " is removed."];
    },
  });

/**
 * Counts the retained messages at and below a topic, and asks whether to remove them.
 * @param {string} topic
 * @param {() => void} done
 */
async function removeBranch(topic, done) {
  const [below, own] = await Promise.all([
    get("retained/tree", { under: topic, limit: 1 }),
    get("retained", { filter: topic }),
  ]);
  const total = below.topics + Math.min(1, own.retained.length);
  const size = bytes(below.bytes + (own.retained[0]?.payload_bytes ?? 0));
  ask({
    title: `Remove ${count(total, "retained message")}?`,
    text: [
      "All nodes delete the retained messages of ",
      name(`${topic}/#`),
      `, with ${size}. Subscribers are not notified. This cannot be undone.`,
    ],
    verb: `Remove ${number(total)}`,
    danger: true,
    async run(_values, progress) {
      /** @type {{removed: number, more: boolean, unreachable: Unreachable[]}} */
      let step;
      let removed = 0;
      // Publishers that fill the branch again must not keep the removal going.
      do {
        progress(`${number(removed)} of ${number(total)} are removed…`);
        step = await remove("retained/tree", { under: topic });
        removed += step.removed;
      } while (step.more && removed < 2 * total);
      done();
      const silent = step.unreachable.map((node) => node.name);
      return [
        `${count(removed, "retained message is", "retained messages are")} removed.`,
        step.more && " New ones keep arriving.",
        silent.length > 0 && [" Not confirmed by ", names(silent), "."],
      ];
    },
  });
}

/**
 * @param {TopicHistory} history
 * @param {Sums | null} below
 * @param {() => void} changed
 */
function topicTitle({ topic, state, messages }, below, changed) {
  const [last, latest, retained] = [topic.lastIndexOf("/") + 1, messages.at(-1), state?.retained];
  const about = state && [
    state.count > 0 && `${count(state.count, "message")} seen, ${topicRate(state.per_second)}. `,
    latest && `The last message arrived ${duration((state.now_ms - latest.at_ms) / 1000)} ago. `,
    retained ? "It has a retained message." : "This topic has no retained message.",
    below &&
      topicsIn(below) > 0 &&
      ` Below it: ${count(topicsIn(below), "topic")}, ${number(below.retained)} retained, ${topicRate(below.per_second)}.`,
  ];
  const sample = latest ?? retained;
  const prune = () => removeBranch(topic, changed).catch((error) => toast(capital(failureOf(error).message)));
  return [
    h(
      "div",
      h("h1", { class: "topic" }, h("span", { class: "ink2" }, topic.slice(0, last)), topic.slice(last)),
      hint(about),
    ),
    h(
      "div",
      { class: "actions" },
      action("Publish…", () => publish({ topic, payload: sample?.payload_truncated ? "" : sample?.payload }, changed)),
      h("a", { class: "button", href: to("why", { topic }) }, "Who receives it?"),
      retained &&
        h(
          "span",
          { "data-key": "one" },
          action("Remove…", () => removeRetained(topic, changed), "danger"),
        ),
      below && below.retained > 0 && action("Remove subtree…", prune, "danger"),
    ),
  ];
}

/**
 * @param {Branch | undefined} top
 * @param {() => void} changed
 */
function overallTitle(top, changed) {
  const which = parameter("find") && [" with ", name(parameter("find"))];
  const said = top
    ? [count(topicsIn(top.total), "topic"), which, `. ${count(top.total.retained, "has", "have")} a retained message.`]
    : "Topics";
  const since =
    top && `Other topics appear as they are published, and have been counted for ${duration(top.watched_seconds)}.`;
  const example = () => publish({ topic: "hello/world", payload: '{"c": 22.4}' }, changed);
  return [h("div", sentence(said), hint(since)), h("div", { class: "actions" }, action("Publish…", example))];
}

/** @returns {Promise<Sums | null>} */
const loadBelow = async () =>
  parameter("topic") ? (await get("topics", { under: parameter("topic"), limit: 1 })).total : null;

/** @type {import("../main.js").Page["mount"]} */
export function mount(root, signal) {
  const begin = () => (parameter("topic") ? new TopicHistory(parameter("topic")) : null);
  let history = begin();
  const [back, title, trouble] = [h("div", { class: "phone-only" }), h("div", { class: "title" }), h("div")];
  const [tree, value] = [topicTree(signal, () => render()), topicValue(signal)];
  const loaded = watch(signal, 1000, async () => history?.load(), render);
  const below = watch(signal, 5000, loadBelow, render);
  const search = field(signal, "find", {
    "aria-label": "Topic or filter",
    placeholder: "Any part of a topic, or a filter with + and #",
  });
  const toLive = h("a", { class: "phone-only pager", href: to("topics", { live: "#" }) }, "Live messages ›");
  const top = h("div", { class: "top" }, h("div", { class: "search" }, search), toLive, tree.head);
  const detail = h(
    "div",
    { class: "detail stack", tabindex: 0 },
    back,
    title,
    trouble,
    value.element,
    liveMessages(signal),
  );
  const split = h(
    "div",
    { class: "split topics" },
    h("div", { class: "side" }, top, h("div", { class: "rows" }, tree.rows)),
    detail,
  );

  function render() {
    const changed = () => [loaded, below, tree].forEach((each) => each.refresh());
    split.classList.toggle("chosen", history !== null || parameter("live") !== "");
    show(back, h("a", { class: "back", href: here({ topic: null, live: null, plot: null }) }, "‹ Topics"));
    show(title, history ? topicTitle(history, below.value, changed) : overallTitle(tree.top(), changed));
    show(trouble, problem(loaded.failure ?? history?.streamFailure ?? null));
    value.update(history);
  }

  root.append(split);
  onAddress(signal, ["topic"], () => ((history = begin()), below.reset(), loaded.reset()));
  onAddress(signal, [], render);
  render();
}
