// Shows all topics as a tree that opens branch by branch, or as a list for a search.

import { amend, go, here, onAddress, parameter } from "../core/address.js";
import { get } from "../core/api.js";
import { classes, h, isPhone, show } from "../core/dom.js";
import { flock } from "../core/flock.js";
import { count, rate } from "../core/format.js";
import { watch } from "../core/watch.js";
import { mark } from "../parts/marks.js";
import { brief } from "../parts/payload.js";
import { highlighted, missing, note, problem } from "../parts/text.js";

/** @import { Payload, Unreachable } from "../core/types.js" */
/** @typedef {{retained: number, unretained: number, messages: number, per_second: number}} Sums */
/** @typedef {{topic: string, total: Sums, has_children: boolean, retained: boolean, message: Payload | null, age_ms: number | null}} Twig */
/** @typedef {{total: Sums, children: Twig[], next: string | null, rest: [string, string] | null, watched_seconds: number, uncounted: number, truncated: boolean, unreachable: Unreachable[]}} Branch */
/** A visible row. A row with `after` stands for the children of `parent` that follow that topic. @typedef {Partial<Twig> & {topic: string, level: string, depth: number, parent: string | null, after?: string}} Row */

const VALUE_BYTES = 80;
const REFRESH_MS = 2000;

/** @param {string} topic */
const ancestors = (topic) => [...topic.matchAll(/\//g)].map(({ index }) => topic.slice(0, index));

/** @param {Sums} sums */
export const topicsIn = ({ retained, unretained }) => retained + unretained;

/** @param {number} perSecond */
export const topicRate = (perSecond) => rate(perSecond && Math.max(0.1, perSecond));

/**
 * @param {AbortSignal} signal
 * @param {() => void} changed
 */
export function topicTree(signal, changed) {
  /** The open branches, each with the topics after which its further pages begin. @type {Map<string | null, string[]>} */
  const open = new Map([[null, []]]);
  /** The key of the row that Tab reaches. */
  let focused = "";
  /** The chosen topic, once its row has been scrolled into view. */
  let revealed = "";
  /** @type {Row[]} */
  let rows = [];
  const head = h("div");
  const tree = h("div", { class: "tree", role: "tree", "aria-label": "Topics", onkeydown });
  const remark = h("p", { class: "hint" });

  /** @param {string | null} under */
  async function loadBranch(under) {
    const payload = flock.rights.may_change ? VALUE_BYTES : null;
    const page = (/** @type {string | null} */ after) =>
      get("topics", { ...(parameter("find") ? { find: parameter("find") } : { under }), after, payload });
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
    const loaded = branches.value;
    await loadBranch(under).then(
      (branch) => loaded?.set(under, branch),
      () => null,
    );
    render();
    await branches.refresh();
  }

  /** @type {(parent: string | null, depth: number) => Row[]} */
  function flatten(parent, depth) {
    const branch = open.has(parent) ? branches.value?.get(parent) : undefined;
    if (!branch) return [];
    const levelOf = (/** @type {string} */ topic) => topic.slice(parent === null ? 0 : parent.length + 1);
    const own = branch.children.flatMap((twig) => [
      { ...twig, level: levelOf(twig.topic), depth, parent },
      ...flatten(twig.topic, depth + 1),
    ]);
    if (branch.next === null) return own;
    const level = branch.rest?.map(levelOf).join(" to ") ?? "more";
    return [...own, { level, topic: `${parent}/#`, depth, parent, after: branch.next }];
  }

  /** @param {Row} row */
  function toggle({ topic, has_children: hasChildren, parent, after }) {
    if (after !== undefined) {
      open.set(parent, [...new Set([...(open.get(parent) ?? []), after])]);
      void expand(parent);
    } else if (open.delete(topic)) render();
    else if (hasChildren) void expand(topic);
  }

  /** @param {Row} row */
  function choose(row) {
    focused = row.topic;
    const wasOpen = open.has(row.topic);
    if (!wasOpen || row.topic === parameter("topic")) toggle(row);
    // On a phone the value would cover the tree, so a closed branch only opens.
    if (row.after !== undefined || (isPhone() && row.has_children && !wasOpen)) return;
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

  /** @type {(row: Row, isTabStop: boolean) => HTMLElement} */
  function item(row, isTabStop) {
    const { level, topic, total, message, depth, after } = row;
    const opens = row.has_children || after !== undefined;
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
      h(
        "span",
        { class: "twist", onclick: opens ? (event) => (event.stopPropagation(), toggle(row)) : null },
        opens && mark("chevron"),
      ),
      h(
        "code",
        { class: classes("level cut", (!level || !total) && "ink2"), title: topic },
        highlighted(level, parameter("find")),
        !level && "(empty)",
      ),
      h(
        "span",
        { class: "value cut" },
        total && row.has_children && h("span", { class: "ink2" }, count(topicsIn(total), "topic"), message && " · "),
        message && h("code", { class: classes((row.age_ms ?? Infinity) < REFRESH_MS && "fresh") }, brief(message)),
      ),
      h("span", { class: "kept" }, row.retained && h("abbr", { title: "retained" }, "R")),
      h("span", { class: "rate" }, total && total.per_second > 0 && topicRate(total.per_second)),
    );
  }

  function render() {
    const top = branches.value?.get(null);
    rows = flatten(null, 0);
    const tabStop = Math.max(
      0,
      rows.findIndex(({ topic }) => topic === focused),
    );
    const total =
      top &&
      `${top.truncated ? "More than " : ""}${count(topicsIn(top.total), "topic")}${parameter("find") && " found"}`;
    show(
      head,
      h(
        "div",
        { class: "tree-head" },
        h("span", total ?? "Loading…"),
        h("span", top && topicRate(top.total.per_second)),
      ),
      problem(branches.failure),
      missing(top?.unreachable, "live topics"),
      top &&
        top.uncounted > 0 &&
        note(
          "warn",
          `A node has no room for more live topics: ${count(top.uncounted, "message is", "messages are")} not counted.`,
        ),
    );
    show(
      tree,
      rows.map((row, index) => item(row, index === tabStop)),
    );
    tree.hidden = rows.length === 0;
    const chosen = revealed !== parameter("topic") && tree.querySelector("[aria-selected=true]");
    if (chosen) {
      revealed = parameter("topic");
      chosen.scrollIntoView({ block: "nearest" });
    }
    show(remark, top && tree.hidden && "No topic matches.");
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
  onAddress(signal, ["find"], () => (open.set(null, []), branches.reset()));
  reveal();
  return { head, rows: [tree, remark], refresh: branches.refresh, top: () => branches.value?.get(null) };
}
