// The Delivery page: who gets a message, who does not, and where it stops.

import { amend, here, onAddress, parameter, to } from "../core/address.js";
import { get, segment } from "../core/api.js";
import { classes, h, onResize, show } from "../core/dom.js";
import { local } from "../core/flock.js";
import { capital, clock, duration, number, sum, words } from "../core/format.js";
import { watch } from "../core/watch.js";
import { choice, field, heading, table } from "../parts/controls.js";
import { mark } from "../parts/marks.js";
import { hint, missing, name, names, problem, prose, sentence } from "../parts/text.js";
import { explain, recordedJourney } from "./why_journey.js";
import { isGot, isLost, picture } from "./why_picture.js";

/** @import { Child } from "../core/dom.js" */
/** @import { Recorded, Unreachable } from "../core/types.js" */
/** @import { Explained } from "./why_journey.js" */

/** @type {Record<string, string>} */
const LOSSES = {
  queue_full: "its queue is full",
  offline: "it is offline",
  outbox_full: "it is not reading",
  not_authorized: "an ACL rule denies it",
};

/**
 * Answers the question in one sentence.
 * @param {Explained} explained
 * @returns {Child}
 */
function verdict({ journey: { refused, stops }, bridges, streams }) {
  const nobody = bridges.length + streams.length > 0 ? "No client" : "Nobody";
  if (refused) return `Nobody receives it: ${refused}.`;
  const copies = stops
    .flatMap((stop) => stop.copies)
    .filter(({ outcome }) => outcome !== "passed_over" && outcome !== "own");
  const [unknown, kept] = ["unknown", "kept"].map((way) =>
    stops.filter((stop) => stop.way === way).map((stop) => stop.name),
  );
  const rest = [
    kept.length > 0 && [" It is queued for ", names(kept), "."],
    unknown.length > 0 && [" Not known: ", names(unknown), "."],
  ];
  if (copies.length === 0)
    return [
      kept.length + unknown.length
        ? `${nobody} on the responding nodes receives it.`
        : `${nobody} receives it: no subscription matches.`,
      rest,
    ];
  const [now, lost] = [copies.filter(isGot).length, copies.filter(isLost)];
  const later = copies.length - now - lost.length;
  const unlisted = sum(stops.map((stop) => stop.unlisted));
  const all = now === 1 ? [name(copies[0].client), " receives it now."] : `All ${number(now)} receive it now.`;
  const [first] = lost;
  const cause = first && (LOSSES[first.reason ?? ""] ?? words(first.reason ?? "dropped"));
  return [
    now === copies.length
      ? all
      : `${number(now)} of ${number(copies.length)} ${now === 1 ? "receives" : "receive"} it now${later ? `, ${number(later)} later` : ""}.`,
    lost.length === 1
      ? [" ", name(first.client), ` does not: ${cause}.`]
      : lost.length > 1 && ` ${number(lost.length)} do not.`,
    unlisted > 0 && ` ${number(unlisted)} more match.`,
    rest,
  ];
}

/**
 * Names the bridges and streams that take the message.
 * @param {Explained} explained
 */
function elsewhere({ bridges, streams }) {
  const links = (/** @type {string} */ page, /** @type {string[]} */ all) =>
    all.map((it, index) => [index > 0 && ", ", h("a", { href: to(page) }, name(it))]);
  return [
    bridges.length > 0 &&
      hint("Bridges that receive it, unless their condition is false: ", links("bridges", bridges), "."),
    streams.length > 0 && hint("Streams that store it: ", links("streams", streams), "."),
  ];
}

/**
 * Shows a filter level by level, with the first level marked at which it parts from the topic.
 * @param {string} filter
 * @param {string} topic
 * @param {Child} remark
 */
function levels(filter, topic, remark) {
  const wanted = filter
    .replace(/^(\$share\/[^/]+|\$queue|\$exclusive)\//, "")
    .split("/")
    .slice(0, 32);
  const given = topic.split("/");
  const parts =
    filter === topic
      ? -1
      : wanted.findIndex(
          (level, index) => level !== "#" && (level === "+" ? index >= given.length : level !== given[index]),
        );
  // Levels of one place have one width, so that they stand in columns.
  const style = (/** @type {number} */ index) => ({
    minWidth: `calc(${Math.min(20, given[index]?.length ?? 1)}ch + 22px)`,
  });
  const boxes = wanted.map((level, index) =>
    h("code", { class: classes(index === parts && "parts"), style: style(index) }, level),
  );
  return h("div", { class: "levels" }, boxes, h("span", remark));
}

/**
 * Explains the one client in question.
 * @param {Explained} explained
 */
function aboutClient({ journey: { topic }, about }) {
  const copy = about.flatMap((answer) => answer.copies).find(({ client }) => client === parameter("client"));
  const filters = about.flatMap((answer) => answer.not_matching);
  const notes = about.flatMap((answer) => answer.client?.notes ?? []).map(({ why }) => ` ${capital(why)}`);
  const hasSession = about.some((answer) => answer.client?.session);
  const none = filters.length
    ? "None of its subscriptions matches. The marked level is where each differs from the topic."
    : "It has no subscriptions.";
  return [
    hint(
      copy
        ? ["It subscribes with ", names(copy.filters), "."]
        : hasSession
          ? none
          : "No responding node has a session with that client ID.",
      notes,
    ),
    !copy && filters.length > 0 && levels(topic, topic, h("span", { class: "ink2" }, "the topic")),
    !copy && filters.slice(0, 20).map(({ filter, why }) => levels(filter, topic, why)),
  ];
}

/** @param {Recorded} message */
function pastRow({ id, at_ms: atMs, subscribers, counts }) {
  // The answer lists the subscribers that lack the message first.
  const marks = subscribers.slice(0, 10).map(({ state }) => mark(state));
  const sent = counts.delivered + counts.sent;
  return [
    h(
      "a",
      { href: here({ message: id }), "aria-current": id === parameter("message") },
      h("code", atMs ? clock(local(atMs), true) : id),
    ),
    h("span", { class: "tally" }, marks),
    `sent to ${number(sent)}`,
  ];
}

/**
 * Suggests topics that were seen lately.
 * @param {Recorded[]} messages
 */
function suggestions(messages) {
  const topics = [...new Set(messages.flatMap(({ topic }) => (topic && !topic.startsWith("$") ? topic : [])))].slice(
    0,
    3,
  );
  if (topics.length === 0) return hint("Type a topic above. The result shows each subscriber on each node.");
  return topics.map((topic) => h("h2", h("a", { href: to("why", { topic }) }, "Who receives ", name(topic), "?")));
}

/** @type {import("../main.js").Page["mount"]} */
export function mount(root, signal) {
  /** The answer so far, until all nodes have answered. @type {Explained | null} */
  let partial = null;
  const question = () => JSON.stringify(["topic", "qos", "from", "client", "at"].map(parameter));
  const loadExplanation = async () => {
    if (!parameter("topic") || parameter("message")) return null;
    const asked = question();
    const about = {
      topic: parameter("topic"),
      qos: parameter("qos") || "1",
      publisher: parameter("from") || null,
      client: parameter("client") || null,
    };
    return explain(about, (progress) => asked === question() && !explained.value && ((partial = progress), render()));
  };
  /** @returns {Promise<{messages: Recorded[], unreachable: Unreachable[]} | null>} */
  const loadMessage = async () => (parameter("message") ? get(`messages/${segment(parameter("message"))}`) : null);
  const topic = () => parameter("topic") || recorded.value?.messages[0]?.topic || "";
  /** @returns {Promise<{messages: Recorded[], recorders: {enabled: boolean}[]}>} */
  const loadPast = () =>
    get("messages", { topic: topic() || null, publisher: parameter("from") || null, limit: topic() ? 6 : 30 });
  const explained = watch(signal, 3000, loadExplanation, render);
  let pastOf = JSON.stringify([parameter("topic"), parameter("from")]);
  const recorded = watch(signal, 3000, loadMessage, () => {
    // The topic of a message in the address is known only from its record.
    const wanted = JSON.stringify([topic(), parameter("from")]);
    if (wanted !== pastOf) void past.reset();
    pastOf = wanted;
    render();
  });
  const past = watch(signal, 3000, loadPast, render);

  const when = h("select", { onchange: () => amend({ message: when.value, topic: topic() }) });
  const form = h(
    "div",
    { class: "question" },
    h(
      "label",
      "Who receives",
      field(signal, "topic", { placeholder: "a topic", "aria-label": "Who receives the topic" }, ["message"]),
    ),
    h("label", "from", field(signal, "from", { placeholder: "any client" }, ["message"])),
    h(
      "label",
      "at QoS",
      choice(signal, "qos", "at QoS", [
        ["0", "0"],
        ["", "1"],
        ["2", "2"],
      ]),
    ),
    h("label", "published", when),
    h("small", { class: "wide-only" }, "This check publishes nothing."),
  );
  const [answer, journey, about, history] = [
    h("div", { class: "stack" }),
    h("div", { class: "journey" }),
    h("div"),
    h("section"),
  ];
  const client = h(
    "div",
    { class: "question" },
    h(
      "label",
      h("strong", { class: "ink" }, "And"),
      field(signal, "client", { placeholder: "which client?", "aria-label": "And which client?" }),
      h("strong", { class: "ink" }, "?"),
    ),
  );
  const below = h("div", { class: "below" }, h("section", { class: "stack" }, client, about), history);

  function render() {
    const now = parameter("message") ? null : (explained.value ?? partial);
    const message = recorded.value?.messages[0];
    const messages = past.value?.messages ?? [];
    const failure = explained.failure ?? recorded.failure;
    if (message) {
      const published = message.at_ms && ` at ${clock(local(message.at_ms), true)}`;
      const text = [
        "Message ",
        name(message.id),
        message.topic && [" to ", name(message.topic)],
        published,
        message.payload && [", beginning with ", name(message.payload)],
      ];
      show(answer, h("div", sentence(message.sentence), hint(text)), missing(recorded.value?.unreachable, "records"));
    } else {
      const isRewritten = now && now.journey.topic !== parameter("topic");
      const delay = now?.delaySeconds ? ` after ${duration(now.delaySeconds)}` : "";
      const said =
        now && !failure
          ? verdict(now)
          : failure
            ? "The check failed."
            : topic() || parameter("message")
              ? "Loading…"
              : "Why did a message not arrive?";
      show(
        answer,
        sentence(said),
        isRewritten && hint("It is published to ", name(now.journey.topic), `${delay}.`),
        now && !failure && elsewhere(now),
        problem(failure),
      );
    }
    const shown = message ? recordedJourney(message) : now?.journey;
    show(
      journey,
      shown
        ? picture(shown, journey.clientWidth, parameter("client"))
        : !topic() && past.value && h("div", { class: "stack" }, suggestions(messages)),
    );

    below.hidden = !shown;
    const fate = message?.subscribers.find((subscriber) => subscriber.client === parameter("client"));
    const pastFate = hint(fate ? capital(fate.text) : "No delivery of this message to it is recorded.");
    show(
      about,
      parameter("client")
        ? now
          ? aboutClient(now)
          : pastFate
        : hint("Enter a client that is missing above, to see where its filters differ from the topic."),
    );
    const isOff = past.value?.recorders.every(({ enabled }) => !enabled);
    const empty = isOff ? prose("Message recording is off: see `black_box.enabled`.") : "None is recorded.";
    const rows = past.value && messages.map(pastRow);
    show(
      history,
      heading("The last messages on this topic"),
      table("Past messages", [["Time", "w2"], ["Subscribers"], ["Result", "w2 right"]], rows, empty),
    );

    if (document.activeElement === when) return;
    const options = new Map(
      (topic() ? [...messages, ...(message ? [message] : [])] : []).map(({ id, at_ms: atMs }) => [
        id,
        atMs ? clock(local(atMs), true) : id,
      ]),
    );
    show(
      when,
      [["", "now"], ...options].map(([value, word]) => h("option", { value }, word)),
    );
    when.value = message?.id ?? "";
  }

  root.append(
    h("div", { class: "sky stack" }, form, answer),
    h("div", { class: "paper stack" }, h("div", journey), below),
  );
  onAddress(signal, ["topic", "qos", "from", "message", "at"], () => {
    partial = null;
    for (const each of [explained, recorded]) void each.reset();
  });
  onAddress(signal, ["client"], explained.refresh);
  onResize(root, signal, render);
  render();
}
