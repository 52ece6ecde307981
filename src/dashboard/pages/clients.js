// The page Clients: type a part of a name, user or address, and choose the client.

import { here, onAddress, parameter } from "../core/address.js";
import { get } from "../core/api.js";
import { classes, h, show } from "../core/dom.js";
import { count, figure, number, words } from "../core/format.js";
import { watch } from "../core/watch.js";
import { field, meter, pager, tabs } from "../parts/controls.js";
import { labelOf, mark } from "../parts/marks.js";
import { highlighted, hint, missing, name, problem, sentence } from "../parts/text.js";
import { clientView } from "./client.js";
import { busiestView } from "./clients_busiest.js";

/** @typedef {{client: string, user?: string | null, address?: string | null, node: string, state: string, queued: number, queued_max: number, reason: string | null}} Row */
/** @typedef {{total: number, counts: Record<string, number>, clients: Row[], next: string | null, unreachable: import("../core/types.js").Unreachable[]}} Found */

const STATES = { connected: "Connected", away: "Offline", slow: "Slow", refused: "Refused" };

/** @returns {Promise<Found>} */
const search = () =>
  get("search/clients", {
    find: parameter("find") || null,
    state: parameter("state") || null,
    after: parameter("after") || null,
  });

/**
 * Shows a client's name above its user and address.
 * @param {Pick<Row, "client" | "user" | "address">} row
 */
function identity({ client, user, address }) {
  const part = (/** @type {string} */ text) => h("code", { title: text }, highlighted(text, parameter("find")));
  const [, worker] = /^\$bridge\/([^/]+)\//.exec(client) ?? [];
  const origin = worker
    ? ["queue of the bridge or stream ", name(worker)]
    : [user ? part(user) : user === null && "anonymous", address && [" · ", part(address)]];
  return h(
    "span",
    { class: "identity grow" },
    h("span", { class: "cut" }, part(client)),
    h("small", { class: "cut" }, origin),
  );
}

/** @param {Row} row */
function rowOf({ client, user, address, node, state, queued, queued_max: queuedMax, reason }) {
  const fill = queued / Math.max(1, queuedMax);
  const isOffline = state === "away";
  return h(
    "li",
    { "data-key": `${node} ${client}` },
    h(
      "a",
      { class: "row", href: here({ client }), "aria-current": client === parameter("client"), "data-item": true },
      mark(state),
      identity({ client, user, address }),
      h("span", { class: "sr" }, labelOf(state)),
      h("code", { class: classes("at-node cut", isOffline && "ink2") }, isOffline ? labelOf(state) : node),
      reason
        ? h("span", { class: "waiting", title: reason }, h("span", { class: "cut ink2" }, words(reason)))
        : h("span", { class: "waiting" }, figure(queued), queued > 0 && meter(fill, fill >= 1 ? "down" : "warn")),
    ),
  );
}

/**
 * Answers for all clients while none is chosen.
 * @param {Found | null} found
 */
function summary(found) {
  if (!found) return sentence("Clients");
  const { connected, away, slow, refused } = found.counts;
  if (found.total === 0 && refused === 0) {
    const command = `flockmq sub -h ${location.hostname}:1883 -t 'hello/#'`;
    return [sentence("No client is connected yet."), hint("Connect one:"), h("pre", { class: "command" }, command)];
  }
  const which = parameter("find") && [" with ", name(parameter("find"))];
  return [
    sentence(
      count(connected, "client"),
      which,
      ` ${connected === 1 ? "is" : "are"} connected, ${number(away)} offline.`,
    ),
    hint(
      slow ? `${count(slow, "is", "are")} slow. ` : "None is slow. ",
      refused
        ? `${count(refused, "was", "were")} refused in the last 10 min. `
        : "None was refused in the last 10 min. ",
      "Choose a client to see what has happened to it.",
    ),
  ];
}

/** @type {import("../main.js").Page["mount"]} */
export function mount(root, signal) {
  const input = field(
    signal,
    "find",
    { "aria-label": "Find a client", placeholder: "Client, user or address", "data-item": true },
    ["after"],
  );
  const tally = h("span");
  const filters = h("div");
  const rows = h("div", { class: "rows" });
  const back = h("div", { class: "phone-only" });
  const overview = h("div", { class: "stack" });
  const found = watch(signal, 3000, search, render);
  const client = clientView(signal, () => found.refresh());
  const top = h("div", { class: "top" }, h("div", { class: "search" }, input, tally), filters);
  const head = h(
    "div",
    { class: "row head", "aria-hidden": true },
    h("span", { class: "grow" }, "Client, user and address"),
    h("span", { class: "at-node" }, "Node"),
    h("span", { class: "waiting" }, "Queued"),
  );
  const side = h("div", { class: "side", "data-list": true }, top, head, rows);
  const split = h(
    "div",
    { class: "split" },
    side,
    h("div", { class: "detail stack", tabindex: 0 }, back, overview, busiestView(signal), client),
  );

  function render() {
    const { value, failure } = found;
    const isChosen = parameter("client") !== "";
    split.classList.toggle("chosen", isChosen);
    show(tally, value && `${number(value.counts.all)} of ${number(value.total)}`);
    /** @type {[string, string][]} */
    const states = Object.entries(STATES).map(([state, title]) => [
      state,
      `${title} ${value ? number(value.counts[state]) : ""}`,
    ]);
    show(filters, tabs("state", [["", "All"], ...states]), problem(failure), missing(value?.unreachable, "clients"));
    show(
      rows,
      h(
        "ul",
        { class: "client-rows", "aria-label": "Clients" },
        value?.clients.map(rowOf) ?? Array.from({ length: 12 }, () => h("li")),
      ),
      value?.clients.length === 0 && hint(value.total ? "No client matches." : "No clients."),
      pager(value?.next),
    );
    show(
      back,
      isChosen &&
        h(
          "a",
          { class: "back", href: here({ client: null }) },
          `‹ ${value ? count(value.counts.all, "client") : "Clients"}`,
        ),
    );
    show(overview, !isChosen && summary(value));
  }

  input.addEventListener("keydown", (event) => event.key === "Enter" && rows.querySelector("a")?.focus());
  root.append(split);
  onAddress(signal, ["find", "state", "after"], () => (rows.scrollTo(0, 0), found.refresh()));
  onAddress(signal, [], render);
  render();
}
