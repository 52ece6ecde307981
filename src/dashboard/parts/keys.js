// Handles the keys that work on all pages.

import { amend, go, parameter, to } from "../core/address.js";
import { h } from "../core/dom.js";
import { tell } from "./dialogs.js";

/** The page that each key opens after `g`. @type {Record<string, string>} */
const PAGES = {
  f: "flock",
  c: "clients",
  t: "topics",
  w: "why",
  s: "subscriptions",
  n: "nodes",
  b: "bridges",
  a: "alarms",
};

const KEYS = [
  ["/", "Find a client, topic or node"],
  ["g, then f c t w s n b a", "Go to Overview, Clients, Topics, Delivery, Subscriptions, Nodes, Bridges, Alarms"],
  ["↑ ↓ ← →", "Move in lists, in the tree and along the time axis"],
  ["Enter", "Open"],
  ["Esc", "Go back"],
  ["v", "Also show diagrams as tables"],
  ["?", "List the keyboard shortcuts"],
];

export const listKeys = () =>
  tell(
    "Keyboard shortcuts",
    h(
      "dl",
      { class: "keys" },
      KEYS.map(([key, effect]) => [h("dt", h("kbd", key)), h("dd", effect)]),
    ),
  );

/**
 * Moves the focus among the elements with `data-item` of one `data-list`.
 * @param {KeyboardEvent} event
 * @param {Element} target
 */
function moveInList(event, target) {
  const items = [...(target.closest("[data-list]")?.querySelectorAll("[data-item]") ?? [])];
  const next = items[items.indexOf(target) + (event.key === "ArrowDown" ? 1 : -1)];
  if (!(next instanceof HTMLElement)) return;
  event.preventDefault();
  next.focus();
}

/** @param {AbortSignal} signal */
export function listenToKeys(signal) {
  let previous = "";
  const pressed = (/** @type {KeyboardEvent} */ event) => {
    const { key, target } = event;
    if (event.defaultPrevented || event.ctrlKey || event.metaKey || event.altKey) return;
    if (!(target instanceof HTMLElement) || document.querySelector("dialog[open]")) return;
    if (key === "ArrowDown" || key === "ArrowUp") return moveInList(event, target);
    if (target.matches("input, textarea, select")) return key === "Escape" ? target.blur() : undefined;
    const page = previous === "g" && PAGES[key];
    previous = key;
    if (page) go(to(page));
    else if (key === "/") document.getElementById("finder")?.focus();
    else if (key === "?") listKeys();
    else if (key === "v") amend({ tables: parameter("tables") ? null : 1 });
    else if (key === "Escape") /** @type {HTMLElement | null} */ (document.querySelector("a.back"))?.click();
    else return;
    event.preventDefault();
  };
  addEventListener("keydown", pressed, { signal });
}
