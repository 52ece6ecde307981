// Shows a client's counters, dropped messages and Will.

import { to } from "../core/address.js";
import { h } from "../core/dom.js";
import { bytes, duration, number, sum, words } from "../core/format.js";
import { facts, heading } from "../parts/controls.js";
import { brief } from "../parts/payload.js";
import { hint, name, note } from "../parts/text.js";

/** @typedef {import("../core/types.js").Payload & {topic: string, delay_seconds: number}} Will */
/** @typedef {{node: string, node_id: string, received: number, received_bytes: number, delivered: number, dropped: Record<string, number>, will: Will | null}} Details */

/** @param {Will} will */
function willOf(will) {
  const delay = will.delay_seconds ? `after ${duration(will.delay_seconds)}` : "without delay";
  return h(
    "div",
    { class: "command" },
    h("p", h("a", { href: to("topics", { topic: will.topic }) }, name(will.topic))),
    h("p", h("code", brief(will))),
    hint(`QoS ${will.qos}, ${will.retain ? "retained" : "not retained"}, ${delay}`),
  );
}

/** @param {Details} details */
export function detailsOf({ node, received, received_bytes: receivedBytes, delivered, dropped, will }) {
  const reasons = Object.entries(dropped).map(([reason, copies]) => `${number(copies)} ${words(reason)}`);
  return h(
    "div",
    { class: "halves" },
    h(
      "section",
      { class: "counters" },
      heading("Messages", ["since its session arrived on ", name(node)]),
      facts([
        ["Received", [number(received), h("small", ` (${bytes(receivedBytes)})`)]],
        ["Sent", number(delivered)],
        ["Dropped", number(sum(Object.values(dropped)))],
      ]),
      reasons.length > 0 && note("down", `Dropped: ${reasons.join(", ")}.`),
    ),
    h("section", { class: "will" }, heading("Will"), will ? willOf(will) : hint("It has no Will.")),
  );
}
