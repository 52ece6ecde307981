// The page Subscriptions: the subscriptions of all nodes, and the groups that share one.

import { here, onAddress, parameter } from "../core/address.js";
import { get } from "../core/api.js";
import { h, show } from "../core/dom.js";
import { count, number } from "../core/format.js";
import { watch } from "../core/watch.js";
import { unsubscribe } from "../parts/changes.js";
import { action, field, heading, pager, table } from "../parts/controls.js";
import { clientLink, hint, missing, name, nodeLink, problem, sentence } from "../parts/text.js";

/** @import { Subscription, Unreachable } from "../core/types.js" */
/** @typedef {{subscriptions: Subscription[], next: string | null, unreachable: Unreachable[]}} Listed */

const MEMBERS_MAX = 5000;
const FILTERS = [
  ["client", "Client"],
  ["filter", "Part of a filter"],
  ["topic", "Matching the topic"],
  ["share", "Group"],
];

/** @returns {Promise<Listed>} */
const loadPage = () =>
  get(
    "subscriptions",
    Object.fromEntries([...FILTERS.map(([key]) => key), "after"].map((key) => [key, parameter(key) || null])),
  );

/** Loads the members of `$share/…` and `$queue/…`, grouped by their filter. */
async function loadGroups() {
  /** @type {Listed} */
  const { subscriptions, next } = await get("subscriptions", { filter: "$?????/*", limit: MEMBERS_MAX });
  /** @type {Map<string, Subscription[]>} */
  const groups = new Map();
  for (const member of subscriptions.filter(({ share }) => share !== null)) {
    if (!groups.get(member.filter)?.push(member)) groups.set(member.filter, [member]);
  }
  return { groups: [...groups.values()].sort((a, b) => b.length - a.length), isComplete: next === null };
}

/** @param {Subscription[]} members */
function groupRow(members) {
  const [{ share, filter }] = members;
  const nodes = [...new Set(members.map(({ node }) => node))].sort();
  const spread = nodes.map((node, index) => [
    index > 0 && " · ",
    name(node),
    ` ${number(members.filter((member) => member.node === node).length)}`,
  ]);
  return [h("a", { href: here({ share, after: null }) }, name(share)), name(filter), number(members.length), spread];
}

/** @param {Subscription} subscription */
function subscriptionRow({
  client,
  filter,
  qos,
  node,
  node_id: nodeId,
  no_local: noLocal,
  retain_as_published: asPublished,
  exclusive,
}) {
  const options = [noLocal && "no local", asPublished && "retain as published", exclusive && "exclusive"];
  return [clientLink(client), name(filter), qos, nodeLink(node, nodeId), options.filter(Boolean).join(", ") || "–"];
}

/** @param {Listed} listed */
function tally({ subscriptions, next }) {
  const some = `${next || parameter("after") ? "More than " : ""}${count(subscriptions.length, "subscription")}`;
  return `${some} ${FILTERS.some(([key]) => parameter(key)) ? "found" : "in the cluster"}.`;
}

/** @type {import("../main.js").Page["mount"]} */
export function mount(root, signal) {
  const [top, groupList, list] = [h("div", { class: "sky stack" }), h("section"), h("div")];
  const shared = watch(signal, 10_000, loadGroups, render);
  const listed = watch(signal, 5000, loadPage, render);

  function render() {
    const groups = shared.value?.groups;
    const members = `${shared.value?.isComplete ? "" : "more than "}${count(groups?.flat().length ?? 0, "member")}`;
    const said = groups?.length
      ? `${count(groups.length, "group shares", "groups share")} messages among ${members}.`
      : "No subscription is shared.";
    const advice = [
      "Clients that subscribe to ",
      name("$share/GROUP/FILTER"),
      " form a group. Each message goes to one member, on any node.",
    ];
    show(
      top,
      h(
        "div",
        { class: "title" },
        h("div", sentence(listed.value ? tally(listed.value) : "Subscriptions"), hint(groups && `${said} `, advice)),
      ),
      problem(shared.failure),
      missing(listed.value?.unreachable, "subscriptions"),
    );
    show(
      groupList,
      groups?.length
        ? [
            heading("Groups"),
            table(
              "Groups",
              [["Group", "w3"], ["Filter"], ["Members", "w2 right"], ["Nodes", "wide-only"]],
              groups.slice(0, 100).map(groupRow),
            ),
          ]
        : null,
    );
    /** @type {[string, string?][]} */
    const columns = [
      ["Client"],
      ["Filter"],
      ["QoS", "w1 right"],
      ["Node", "w3 wide-only"],
      ["Options", "w3 ink2 wide-only"],
      ["Change", "change right"],
    ];
    show(
      list,
      problem(listed.failure),
      table(
        "Subscriptions",
        columns,
        listed.value?.subscriptions.map((row) => [
          ...subscriptionRow(row),
          action("Remove…", () => unsubscribe(row, listed.refresh), "small"),
        ]),
        "No subscription matches.",
      ),
      pager(listed.value?.next),
    );
  }

  const fields = FILTERS.map(([key, label]) =>
    field(signal, key, { placeholder: label, "aria-label": label }, ["after"]),
  );
  root.append(
    top,
    h(
      "div",
      { class: "paper stack" },
      groupList,
      heading("Subscriptions"),
      h("div", { class: "filters" }, fields),
      list,
    ),
  );
  onAddress(signal, [], listed.refresh);
  render();
}
