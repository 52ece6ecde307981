// Starts the dashboard, and shows the page that the address names.

import { currentPage, onAddress, parameter, to } from "./core/address.js";
import { hasLogin } from "./core/api.js";
import { h } from "./core/dom.js";
import { flock, onFlock, start } from "./core/flock.js";
import * as access from "./pages/access.js";
import * as alarms from "./pages/alarms.js";
import * as bridges from "./pages/bridges.js";
import * as clients from "./pages/clients.js";
import * as overview from "./pages/flock.js";
import * as node from "./pages/node.js";
import * as nodes from "./pages/nodes.js";
import * as settings from "./pages/settings.js";
import * as streams from "./pages/streams.js";
import * as subscriptions from "./pages/subscriptions.js";
import * as topics from "./pages/topics.js";
import * as traces from "./pages/traces.js";
import * as why from "./pages/why.js";
import { toasts } from "./parts/dialogs.js";
import { MENU, header } from "./parts/header.js";
import { listenToKeys } from "./parts/keys.js";
import { askForLogin, isLoginAddress } from "./parts/login.js";
import { hint, sentence } from "./parts/text.js";

/** A page fills `root`, and stops all its work when the signal aborts. @typedef {{mount: (root: HTMLElement, signal: AbortSignal) => void}} Page */

/** @type {Map<string, Page>} */
const PAGES = new Map(
  Object.entries({
    flock: overview,
    node,
    clients,
    topics,
    why,
    subscriptions,
    nodes,
    bridges,
    streams,
    alarms,
    traces,
    access,
    settings,
  }),
);

/** A screen reader hears a changed sentence at most this often. */
const SPEAKING_PAUSE_MS = 10_000;

const { signal } = new AbortController();
const main = h("main", { tabindex: -1 });
const spoken = h("div", { class: "sr", "aria-live": "polite" });
let shown = { page: "", life: new AbortController() };

function route() {
  document.body.classList.toggle("with-tables", parameter("tables") !== "");
  const page = currentPage();
  if (page === shown.page) return;
  const isFirst = shown.page === "";
  shown.life.abort();
  shown = { page, life: new AbortController() };
  const title = MENU.find(([target]) => target === page)?.[1] ?? "Node";
  document.title = [title, flock.status?.cluster, "FlockMQ"].filter(Boolean).join(" · ");
  main.replaceChildren();
  if (!isFirst) main.focus({ preventScroll: true });
  scrollTo(0, 0);
  const unknown = () => [sentence("Page not found."), hint(h("a", { href: to("flock") }, "Show the overview"))];
  if (PAGES.has(page)) PAGES.get(page)?.mount(main, shown.life.signal);
  else main.append(h("div", { class: "sky" }, unknown()));
}

function speak() {
  const text = main.querySelector("h1")?.textContent ?? "";
  if (spoken.textContent !== text) spoken.textContent = text;
}

const skip = h("button", { type: "button", class: "skip button", onclick: () => main.focus() }, "Skip to the page");
const [bar, banner] = header(signal);
bar.prepend(skip);
if (isLoginAddress()) {
  if (!hasLogin()) await askForLogin();
  // A login that the node no longer accepts leads back to the form.
  onFlock(signal, () => flock.failure?.status === 401 && !hasLogin() && location.reload());
}
document.body.replaceChildren(bar, banner, main, toasts, spoken);
listenToKeys(signal);
await start(signal);
onAddress(signal, [], route);
route();
setInterval(speak, SPEAKING_PAUSE_MS);
