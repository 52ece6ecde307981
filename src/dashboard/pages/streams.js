// The page Streams: the node, size and readers of each stream, and the forms for them.

import { get, post, segment } from "../core/api.js";
import { h, show } from "../core/dom.js";
import { onFlock } from "../core/flock.js";
import { bytes, count, duration, number, sum } from "../core/format.js";
import { watch } from "../core/watch.js";
import { entryButtons, entryKeys } from "../parts/config_entries.js";
import { addEntry } from "../parts/config_forms.js";
import { action, facts, heading } from "../parts/controls.js";
import { ask } from "../parts/dialogs.js";
import { marked } from "../parts/marks.js";
import { hint, missing, name, names, nodeLink, note, problem, prose, sentence } from "../parts/text.js";

/** @typedef {{name: string, source: string | null, max_age_seconds: number, max_bytes: number, readers: number, differs: string[], node: string | null, ready: boolean, messages: number, bytes: number, oldest_seconds: number}} Stream */

/** A `max_age` of "never" is reported as at least this. */
const UNLIMITED_SECONDS = 99 * 31_557_600;

/** @returns {Promise<{streams: Stream[], unreachable: import("../core/types.js").Unreachable[], keys: string[] | null}>} */
const load = async () => ({ ...(await get("streams")), keys: await entryKeys() });

/** @param {Stream[]} streams */
function verdict(streams) {
  if (streams.length === 0) return "No stream is set up.";
  const unready = streams.filter((stream) => stream.source && !stream.ready).map((stream) => stream.name);
  if (unready.length > 0) return [names(unready), " cannot be read now."];
  const messages = count(sum(streams.map((stream) => stream.messages)), "message");
  return `${count(streams.length, "stream stores", "streams store")} ${messages}.`;
}

/** @type {(stream: Stream, done: () => unknown) => void} */
const purge = (stream, done) =>
  ask({
    title: ["Purge ", name(stream.name), "?"],
    text: `Its ${count(stream.messages, "message")} will be deleted. This cannot be undone.`,
    verb: "Purge",
    danger: true,
    async run() {
      const outcome = await post(`streams/${segment(stream.name)}/purge`, {});
      done();
      if (!outcome.done) throw new Error("the node with the stream has not responded");
      return [name(stream.name), " is purged."];
    },
  });

/** @type {(stream: Stream, keys: string[] | null, done: () => unknown) => HTMLElement} */
function section(stream, keys, done) {
  const { source, node, max_age_seconds: ageMax } = stream;
  const buttons = [
    source && entryButtons(keys, "stream", stream.name, done),
    action("Purge…", () => purge(stream, done), "small danger"),
  ];
  return h(
    "section",
    { class: "bridge", "data-key": stream.name },
    heading([name(stream.name), " ", h("span", { class: "ink2" }, source ?? "removed")], buttons),
    facts([
      ["State", marked(stream.ready ? "healthy" : "warning", stream.ready ? "ready" : "not ready")],
      ["Node", node ? nodeLink(node, node) : "–"],
      ["Messages", number(stream.messages)],
      ["Size", source ? `${bytes(stream.bytes)} of ${bytes(stream.max_bytes)}` : bytes(stream.bytes)],
      ["Oldest", stream.messages ? duration(stream.oldest_seconds) : "–"],
      ["Retention", !source ? "–" : ageMax < UNLIMITED_SECONDS ? duration(ageMax) : "unlimited"],
      ["Readers", number(stream.readers)],
    ]),
    stream.differs.length > 0 &&
      note("warn", "It is missing or configured differently on ", names(stream.differs), "."),
    !source && hint("No node has this stream any more. Add it again to read its messages, or purge it."),
  );
}

/** @type {import("../main.js").Page["mount"]} */
export function mount(root, signal) {
  const listed = watch(signal, 2000, load, render);

  function render() {
    const { value, failure, refresh } = listed;
    const about = hint(
      prose("A stream stores messages so that subscribers can replay them. They read it as `$stream/NAME`."),
    );
    const add = action("Add a stream…", () => addEntry("stream", refresh), "main");
    show(
      root,
      h(
        "div",
        { class: "sky stack" },
        h("div", { class: "title" }, h("div", sentence(value ? verdict(value.streams) : "Streams"), about), add),
        problem(failure),
        missing(value?.unreachable, "streams"),
      ),
      h(
        "div",
        { class: "paper stack" },
        value?.streams.map((stream) => section(stream, value.keys, refresh)),
      ),
    );
  }

  onFlock(signal, render);
  render();
}
