// Finds a client, topic, node or message from any page.

import { go, to } from "../core/address.js";
import { get } from "../core/api.js";
import { h, show } from "../core/dom.js";
import { flock } from "../core/flock.js";
import { mark } from "./marks.js";
import { name } from "./text.js";

/** @typedef {{kind: string, label: string, address: string}} Hit */

const TYPING_PAUSE_MS = 150;

/**
 * @param {string} text
 * @returns {Promise<Hit[]>}
 */
async function search(text) {
  /** @type {{clients: {client: string}[]}} */
  const { clients } = await get("search/clients", { find: text, limit: 6 }).catch(() => ({ clients: [] }));
  const nodes = flock.status?.nodes.filter((node) => node.name.includes(text)).slice(0, 4) ?? [];
  const isFilter = /[+#]/.test(text);
  return [
    ...nodes.map((node) => ({ kind: "node", label: node.name, address: to("node", { node: node.id }) })),
    ...clients.map(({ client }) => ({ kind: "client", label: client, address: to("clients", { find: text, client }) })),
    ...(/^[0-9a-f]{10,}$/.test(text) ? [{ kind: "message", label: text, address: to("why", { message: text }) }] : []),
    { kind: "topic", label: text, address: to("topics", isFilter ? { find: text, live: text } : { topic: text }) },
    ...(isFilter ? [] : [{ kind: "topics that contain this", label: text, address: to("topics", { find: text }) }]),
    ...(isFilter ? [] : [{ kind: "who receives it?", label: text, address: to("why", { topic: text }) }]),
  ];
}

export function finder() {
  /** @type {Hit[]} */
  let hits = [];
  let chosen = 0;
  let timer = 0;
  let searched = "";

  const render = () => {
    const option = (/** @type {Hit} */ hit, /** @type {number} */ index) =>
      h(
        "li",
        { id: `hit-${index}`, role: "option", "aria-selected": index === chosen, onmousedown: () => pick(hit) },
        name(hit.label),
        h("span", hit.kind),
      );
    show(list, hits.map(option));
    list.hidden = hits.length === 0;
    input.setAttribute("aria-expanded", String(!list.hidden));
    input.setAttribute("aria-activedescendant", list.hidden ? "" : `hit-${chosen}`);
  };
  const look = async () => {
    const text = input.value;
    const found = text ? await search(text) : [];
    if (text !== input.value) return;
    [hits, chosen, searched] = [found, 0, text];
    render();
  };
  const pick = (/** @type {Hit | undefined} */ hit) => {
    if (!hit) return;
    input.blur();
    go(hit.address);
  };
  const input = h("input", {
    id: "finder",
    role: "combobox",
    placeholder: "Client, topic or node",
    "aria-label": "Find a client, topic or node",
    "aria-controls": "hits",
    autocomplete: "off",
    spellcheck: "false",
    oninput() {
      clearTimeout(timer);
      timer = window.setTimeout(look, TYPING_PAUSE_MS);
    },
    onblur() {
      [input.value, hits, searched] = ["", [], ""];
      render();
    },
    async onkeydown(/** @type {KeyboardEvent} */ event) {
      if (event.key === "Enter") {
        if (searched !== input.value) await look();
        pick(hits[chosen]);
      } else if (hits.length && (event.key === "ArrowDown" || event.key === "ArrowUp")) {
        event.preventDefault();
        chosen = (chosen + (event.key === "ArrowDown" ? 1 : hits.length - 1)) % hits.length;
        render();
      }
    },
  });
  const list = h("ul", { id: "hits", role: "listbox", "aria-label": "Found" });
  render();
  return h("div", { class: "finder wide-only" }, mark("search"), input, h("kbd", { "aria-hidden": true }, "/"), list);
}
