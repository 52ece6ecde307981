// Shows one message of a topic with its differences and properties, beside the topic's history and above its charts.

import { parameter } from "../core/address.js";
import { difference } from "../core/difference.js";
import { h, show } from "../core/dom.js";
import { flock, local } from "../core/flock.js";
import { bytes, clock, count, duration } from "../core/format.js";
import { button, heading, tabs } from "../parts/controls.js";
import { brief, changesOf, hex, linesOf, numbersOf } from "../parts/payload.js";
import { clientLink, hint, name } from "../parts/text.js";
import { plotted, toggled, topicCharts } from "./topic_charts.js";

/** @import { Child } from "../core/dom.js" */
/** @import { Payload } from "../core/types.js" */
/** @import { Past, TopicHistory } from "./topic_history.js" */

const ROWS_AT_FIRST = 50;
const TAGS = /** @type {const} */ ({ kept: "span", removed: "del", added: "ins" });

/**
 * Shows a payload. Each number is a link that adds or removes its chart.
 * @param {Payload} message
 * @param {Payload} previous
 * @param {string[]} paths
 */
const payloadOf = (message, previous, paths) =>
  difference(linesOf(previous), linesOf(message)).map(({ line, change }) =>
    h(
      TAGS[change],
      { class: "line", "data-key": change === "removed" ? null : line.pieces.find(({ path }) => path)?.path },
      line.pieces.map(({ text, isKey, path }) => {
        if (isKey) return h("span", { class: "ink2" }, text);
        if (!path || change === "removed") return text;
        return h(
          "a",
          { href: toggled(paths, path), "aria-current": paths.includes(path), title: `Chart ${path}` },
          text,
        );
      }),
    ),
  );

/** @param {Payload & {node?: string}} message */
function propertiesOf({ qos, retain, publisher, node, payload_bytes: size, expires_in_seconds: expiry, properties }) {
  const binary = properties?.correlation_data_base64;
  /** @type {[string, string | null | undefined][]} */
  const texts = [
    ["Payload Format", properties?.payload_format],
    ["Content Type", properties?.content_type],
    ["Response Topic", properties?.response_topic],
    ["Correlation Data", binary ? hex(binary, 64) : properties?.correlation_data],
  ];
  /** @type {Child[][]} */
  const pairs = [
    ["Message", `${bytes(size)}, QoS ${qos}, ${retain ? "retained" : "not retained"}`],
    [
      "From",
      (publisher || node) && [publisher ? clientLink(publisher) : "the API or the node", node && [" at ", name(node)]],
    ],
    ["Message Expiry", typeof expiry === "number" && duration(expiry)],
    ...texts.map(([label, text]) => [label, text && h("code", text)]),
    ...(properties?.user ?? [])
      .slice(0, 100)
      .map(([key, value]) => ["User Property", h("code", h("bdi", key), " = ", h("bdi", value))]),
  ];
  return h(
    "dl",
    { class: "properties" },
    pairs.map(([label, value]) => value && [h("dt", label), h("dd", value)]),
  );
}

/** @param {AbortSignal} signal */
export function topicValue(signal) {
  /** @type {TopicHistory | null} */
  let history = null;
  /** The message that the user has chosen, and the list as it was then. @type {{message: Payload, messages: Past[]} | null} */
  let held = null;
  let rowsMax = ROWS_AT_FIRST;
  const [value, list, charts] = [h("section"), h("section", { class: "history" }), topicCharts(signal)];
  const element = h("div", { class: "stack" }, h("div", { class: "halves" }, value, list), charts.element);

  /** @type {(messages: Past[], retained: Payload | null, chosen: Payload) => Child} */
  function rowsOf(messages, retained, chosen) {
    /** @type {(message: Payload, key: string, time: string, text: string, isChosen: boolean) => Child} */
    const row = (message, key, time, text, isChosen) =>
      h(
        "button",
        {
          type: "button",
          class: "row",
          "data-key": key,
          "data-item": true,
          "aria-current": isChosen,
          onclick: () => ((held = { message, messages }), render()),
        },
        h("code", { class: "ink2" }, time),
        h("code", { class: "cut grow", title: text }, text),
      );
    const first = Math.max(0, messages.length - rowsMax);
    const rows = messages.slice(first).map((message, index) => {
      const text = changesOf(messages[first + index - 1], message);
      return row(message, message.key, clock(local(message.at_ms), true), text, message === chosen);
    });
    return h(
      "div",
      { class: "history-rows", "data-list": true },
      retained &&
        !messages.at(-1)?.retain &&
        row(retained, "retained", "retained", brief(retained), !("key" in chosen)),
      rows.reverse(),
      first > 0 && button("Show older ones", () => ((rowsMax *= 4), render()), "small"),
    );
  }

  function render() {
    const [messages, retained] = [held?.messages ?? history?.messages ?? [], history?.state?.retained ?? null];
    const latest = messages.at(-1);
    // The nodes keep only the beginning of a message that came before the topic was opened.
    const isCutCopy = latest?.retain && latest.payload_truncated && latest.payload_bytes === retained?.payload_bytes;
    const message = held?.message ?? (isCutCopy ? retained : (latest ?? retained));
    element.hidden = !message;
    if (!message || !history) return;
    const previous = messages[messages.findIndex((other) => other === message) - 1];
    const [paths, maySee] = [plotted(latest ?? message), flock.rights.may_change];
    show(
      value,
      heading(
        held ? "Selected value" : "Value",
        maySee &&
          previous &&
          tabs("value", [
            ["", "Differences"],
            ["plain", "Plain"],
          ]),
      ),
      maySee
        ? h(
            "pre",
            { class: "payload lines", tabindex: 0 },
            payloadOf(message, (!parameter("value") && previous) || message, paths),
          )
        : hint("Only an operator sees payloads and properties."),
      propertiesOf(message),
    );
    const resume = held && button("Follow the latest", () => ((held = null), render()), "small");
    const source = history.stream
      ? ["Earlier messages come from the stream ", name(history.stream), "."]
      : "The history begins when someone opens Topics.";
    show(
      list,
      heading("History", resume ?? count(messages.length, "message")),
      rowsOf(messages, retained, message),
      hint(source, numbersOf(message).size > 1 && " Choose numbers in the value to chart them."),
    );
    charts.update(history.messages, paths);
  }

  /** @param {TopicHistory | null} fresh */
  function update(fresh) {
    if (fresh !== history) [history, held, rowsMax] = [fresh, null, ROWS_AT_FIRST];
    render();
  }

  return { element, update };
}
