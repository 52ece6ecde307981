// Shows the retained messages as a tree that opens branch by branch, or as a list for a filter.

import { amend, go, here, onAddress, parameter } from "../core/address.js";
import { get } from "../core/api.js";
import { classes, h, isPhone, show } from "../core/dom.js";
import { flock } from "../core/flock.js";
import { bytes, count, number } from "../core/format.js";
import { watch } from "../core/watch.js";
import { meter } from "../parts/controls.js";
import { mark } from "../parts/marks.js";
import { brief } from "../parts/payload.js";
import { missing, problem } from "../parts/text.js";

/** @import { Payload, Unreachable } from "../core/types.js" */
/** @typedef {{level: string, topic: string, below: number, message: Payload | null}} Twig */
/** @typedef {{topics: number, bytes: number, children: Twig[], next: string | null, rest: {first: string, last: string, topics: number} | null, unreachable: Unreachable[]}} Branch */
/** A visible row. A row with `after` stands for the children of `parent` that follow that level. @typedef {Twig & {depth: number, parent: string | null, after?: string}} Row */

const VALUE_BYTES = 80;
const REFRESH_MS = 5000;

/** @param {string} topic */
const ancestors = (topic) => [...topic.matchAll(/\//g)].map(({ index }) => topic.slice(0, index));

/**
 * Lists the retained messages that match a filter, or whose topics begin with its levels, as one flat branch.
 * @param {string} text
 * @param {string | null} after
 * @returns {Promise<Branch>}
 */
async function listMatches(text, after) {
  const filter = /[+#]/.test(text) ? text : `${text.replace(/\/$/, "")}/#`;
  /** @type {{retained: (Payload & {topic: string})[], next: string | null, unreachable: Unreachable[]}} */
  const { retained, next, unreachable } = await get("retained", {
    filter,
    after,
    payload: flock.rights.may_change ? VALUE_BYTES : null,
  });
  const children = retained.map((message) => ({ level: message.topic, topic: message.topic, below: 0, message }));
  return { topics: retained.length, bytes: 0, children, next, rest: null, unreachable };
}

/**
 * @param {AbortSignal} signal
 * @param {() => void} changed
 */
export function topicTree(signal, changed) {
  /** The open branches, each with the levels after which its further pages begin. @type {Map<string | null, string[]>} */
  const open = new Map([[null, []]]);
  /** The key of the row that Tab reaches. */
  let focused = "";
  /** @type {Row[]} */
  let rows = [];
  const head = h("div");
  const tree = h("div", { class: "tree", role: "tree", "aria-label": "Retained topics", onkeydown });
  const remark = h("p", { class: "hint" });

  /** @param {string | null} under */
  async function loadBranch(under) {
    const payload = flock.rights.may_change ? VALUE_BYTES : null;
    const page = (/** @type {string | null} */ after) =>
      parameter("find") ? listMatches(parameter("find"), after) : get("retained/tree", { under, after, payload });
    /** @type {Branch[]} */
    const pages = await Promise.all([null, ...(open.get(under) ?? [])].map(page));
    const children = new Map(pages.flatMap((each) => each.children).map((twig) => [twig.topic, twig]));
    const { next, rest } = pages[pages.length - 1];
    // The nodes' own topics come after the users'.
    const isOwn = (/** @type {Twig} */ twig) => Number(twig.topic.startsWith("$"));
    return { ...pages[0], next, rest, children: [...children.values()].sort((a, b) => isOwn(a) - isOwn(b)) };
  }

  /** Loads the open branches one after the other, because each makes a node count its topics. */
  async function load() {
    /** @type {Map<string | null, Branch>} */
    const loaded = new Map();
    for (const under of parameter("find") ? [null] : [...open.keys()]) {
      if (under === null || ancestors(under).every((above) => open.has(above)))
        loaded.set(under, await loadBranch(under));
    }
    return loaded;
  }
  const branches = watch(signal, REFRESH_MS, load, () => (render(), changed()));

  /** @param {string | null} under */
  async function expand(under) {
    if (!open.has(under)) open.set(under, []);
    render();
    await loadBranch(under).then(
      (branch) => branches.value?.set(under, branch),
      () => null,
    );
    render();
    await branches.refresh();
  }

  /** @type {(parent: string | null, depth: number) => Row[]} */
  function flatten(parent, depth) {
    const branch = open.has(parent) ? branches.value?.get(parent) : undefined;
    if (!branch) return [];
    const own = branch.children.flatMap((twig) => [{ ...twig, depth, parent }, ...flatten(twig.topic, depth + 1)]);
    if (branch.next === null) return own;
    const { rest, next } = branch;
    const level = rest ? `${rest.first} to ${rest.last}` : "more";
    return [
      ...own,
      { level, topic: `${parent}/#`, below: rest?.topics ?? 0, message: null, depth, parent, after: next },
    ];
  }

  /** @param {Row} row */
  function toggle({ topic, below, parent, after }) {
    if (after !== undefined) {
      open.set(parent, [...new Set([...(open.get(parent) ?? []), after])]);
      void expand(parent);
    } else if (open.delete(topic)) render();
    else if (below > 0) void expand(topic);
  }

  /** @param {Row} row */
  function choose(row) {
    focused = row.topic;
    toggle(row);
    // On a phone the value would cover the tree, so a branch only opens.
    if (row.after !== undefined || (isPhone() && !row.message)) return;
    if (isPhone()) go(here({ topic: row.topic, plot: null }));
    else amend({ topic: row.topic, plot: null });
  }

  /** @param {KeyboardEvent} event */
  function onkeydown(event) {
    const index = [...tree.children].indexOf(/** @type {Element} */ (event.target));
    const row = rows[index];
    if (!row) return;
    const focus = (/** @type {number} */ target) =>
      /** @type {HTMLElement | undefined} */ (tree.children[target])?.focus();
    const isOpen = open.has(row.topic);
    /** @type {Record<string, () => void>} */
    const effects = {
      ArrowDown: () => focus(index + 1),
      ArrowUp: () => focus(index - 1),
      Home: () => focus(0),
      End: () => focus(rows.length - 1),
      ArrowRight: () => (isOpen ? focus(index + 1) : toggle(row)),
      ArrowLeft: () => (isOpen ? toggle(row) : focus(rows.findIndex(({ topic }) => topic === row.parent))),
      Enter: () => choose(row),
    };
    if (!(event.key in effects)) return;
    event.preventDefault();
    effects[event.key]();
  }

  /** @type {(row: Row, largest: number, isTabStop: boolean) => HTMLElement} */
  function item(row, largest, isTabStop) {
    const { level, topic, below, message, depth, after } = row;
    const opens = below > 0 || after !== undefined;
    const attributes = {
      class: "row",
      role: "treeitem",
      "data-key": topic,
      "aria-level": depth + 1,
      "aria-expanded": opens ? open.has(topic) : null,
      "aria-selected": topic !== "" && topic === parameter("topic"),
      tabindex: isTabStop ? 0 : -1,
      onclick: () => choose(row),
      onfocus: () => (focused = topic),
    };
    return h(
      "div",
      attributes,
      Array.from({ length: Math.min(depth, 12) }, () => h("span", { class: "guide" })),
      h("span", { class: "twist" }, opens && mark("chevron")),
      h("code", { class: classes("level cut", !level && "ink2"), title: topic }, level || "(empty)"),
      h(
        "span",
        { class: classes("value cut", below > 0 ? "ink2" : "mono") },
        below > 0 ? number(below) : message && brief(message),
      ),
      below > 0 ? meter(below / largest, "") : h("span", { class: "meter" }),
    );
  }

  function render() {
    const top = branches.value?.get(null);
    rows = flatten(null, 0);
    const largest = Math.max(1, ...(top?.children ?? []).map(({ below }) => below));
    const tabStop = Math.max(
      0,
      rows.findIndex(({ topic }) => topic === focused),
    );
    const matching = `${count(top?.children.length ?? 0, "topic")}${top?.next ? " and more" : ""}`;
    const total = top && (parameter("find") ? matching : `${count(top.topics, "topic")}, ${bytes(top.bytes)}`);
    show(
      head,
      h("div", { class: "tree-head" }, h("span", "Retained"), h("span", total)),
      problem(branches.failure),
      missing(top?.unreachable, "own topics"),
    );
    show(
      tree,
      rows.map((row, index) => item(row, largest, index === tabStop)),
    );
    tree.hidden = rows.length === 0;
    show(remark, top && tree.hidden && "No retained message matches.");
  }

  /** Opens the branches above the chosen topic. */
  function reveal() {
    const closed = ancestors(parameter("topic"))
      .slice(0, 32)
      .filter((branch) => !open.has(branch));
    for (const branch of closed) open.set(branch, []);
    if (closed.length && branches.value) void branches.refresh();
    render();
  }

  onAddress(signal, ["topic"], reveal);
  onAddress(signal, ["find"], () => (open.set(null, []), branches.refresh()));
  reveal();
  return { head, rows: [tree, remark], refresh: branches.refresh, top: () => branches.value?.get(null) };
}
