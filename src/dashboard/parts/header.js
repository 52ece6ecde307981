// Shows the bar at the top: pages, the finder, the asked node, and the menu for theme and login.

import { amend, currentPage, onAddress, parameter, to } from "../core/address.js";
import { hasLogin, useToken } from "../core/api.js";
import { classes, h, show } from "../core/dom.js";
import { flock, onFlock, redraw } from "../core/flock.js";
import { capital, duration } from "../core/format.js";
import { isServing } from "../core/nodes.js";
import { button } from "./controls.js";
import { ask, tell } from "./dialogs.js";
import { finder } from "./finder.js";
import { listKeys } from "./keys.js";
import { isLoginAddress, logOut } from "./login.js";
import { mark } from "./marks.js";
import { hint, name, prose } from "./text.js";

/** The pages of the menu with their titles. A phone shows the first four, and the others under "More". */
export const MENU = [
  ["flock", "Overview"],
  ["clients", "Clients"],
  ["topics", "Topics"],
  ["why", "Delivery"],
  ["subscriptions", "Subscriptions"],
  ["nodes", "Nodes"],
  ["bridges", "Bridges"],
  ["streams", "Streams"],
  ["alarms", "Alarms"],
  ["traces", "Traces"],
  ["access", "Access"],
  ["settings", "Settings"],
];
const PHONE_PAGES = 4;
const THEME_KEY = "flockmq-theme";
const prefersDark = matchMedia("(prefers-color-scheme: dark)");

function applyTheme() {
  document.documentElement.dataset.theme = localStorage.getItem(THEME_KEY) || (prefersDark.matches ? "dark" : "light");
  redraw();
}

function badge() {
  const alarms = flock.alarms?.alarms ?? [];
  const isCritical = alarms.some((alarm) => alarm.severity === "critical");
  return alarms.length > 0 && h("span", { class: classes("badge", isCritical && "critical") }, alarms.length);
}

const askForToken = () =>
  ask({
    title: "Use a token",
    text: prose("An API key, a user's token or the content of `http.token_file`. This tab keeps it until it closes."),
    fields: [{ name: "token", label: "Token", type: "password", required: true }],
    verb: "Use token",
    run: ({ token }) => useToken(token.trim()).then(() => location.reload()),
  });

function openMenu() {
  const { user, may_change: mayChange, reason } = flock.rights;
  const theme = h(
    "select",
    { onchange: () => (localStorage.setItem(THEME_KEY, theme.value), applyTheme()) },
    [
      ["", "system setting"],
      ["light", "light"],
      ["dark", "dark"],
    ].map(([value, word]) => h("option", { value }, word)),
  );
  theme.value = localStorage.getItem(THEME_KEY) ?? "";
  const instead = (/** @type {() => unknown} */ next) => () => (dialog.close(), next());
  const links = MENU.slice(PHONE_PAGES).map(([page, title]) => {
    return h("a", { href: to(page), onclick: () => dialog.close() }, title, page === "alarms" && badge());
  });
  const dialog = tell(
    "More",
    h("div", { class: "menu phone-only" }, links),
    hint(
      user && ["Logged in as ", name(user), ". "],
      mayChange ? "You may make changes." : prose(capital(reason ?? "")),
    ),
    h("label", h("span", "Colours"), theme),
    h(
      "div",
      { class: "actions" },
      hasLogin() && !isLoginAddress()
        ? button("Stop using the token", () => useToken("").then(() => location.reload()))
        : button("Use a token…", instead(askForToken)),
      button(flock.rights.logged_in ? "Log out" : "Log in…", logOut),
      button("Shortcuts", instead(listKeys)),
    ),
  );
}

/**
 * The address of another node's dashboard. A node that listens on all addresses is looked for at this page's host.
 * @param {string} http
 */
function dashboardOf(http) {
  const address = http.replace(/^(0\.0\.0\.0|\[::\])/, location.hostname);
  return `${location.protocol}//${address}/${location.hash}`;
}

/** Explains that the asked node is silent, and offers the others. */
function silence() {
  const { failure, status, heardMs } = flock;
  if (!failure) return null;
  const asked = status?.nodes.find((node) => node.id === (parameter("at") || flock.ownId));
  const others = status?.nodes.filter((node) => node !== asked && isServing(node) && /^[\w.:[\]-]+$/.test(node.http));
  return h(
    "p",
    mark("critical"),
    h("strong", asked ? name(asked.name) : "The node", failure.status ? " cannot be reached. " : " does not respond. "),
    failure.status > 0 && [prose(capital(failure.message)), " "],
    heardMs > 0 && h("span", { "aria-hidden": true }, `This view is ${duration((Date.now() - heardMs) / 1000)} old. `),
    others?.slice(0, 6).map((node) => {
      const href = failure.status ? to(currentPage(), { at: node.id }) : dashboardOf(node.http);
      return h("a", { href }, "Try ", name(node.name));
    }),
  );
}

/**
 * Builds the header, and the banner below it.
 * @param {AbortSignal} signal
 */
export function header(signal) {
  const brand = h("div", { class: "brand" });
  const nav = h("nav", { "aria-label": "Pages" });
  const asked = h("select", { onchange: () => amend({ at: asked.value === flock.ownId ? null : asked.value }) });
  const account = h("button", { type: "button", class: "account wide-only", onclick: openMenu });
  const banner = h("div", { class: "banner", role: "alert" });

  const render = () => {
    const { status, rights } = flock;
    const page = currentPage() === "node" ? "nodes" : currentPage();
    show(brand, mark("flock"), h("strong", "FlockMQ"), name(status?.cluster));
    show(
      nav,
      MENU.map(([target, title], index) =>
        h(
          "a",
          {
            href: to(target),
            class: classes(index >= PHONE_PAGES && "wide-only"),
            "aria-current": target === page && "page",
          },
          index < PHONE_PAGES && mark(target),
          title,
          target === "alarms" && badge(),
        ),
      ),
      h("button", { type: "button", class: "phone-only", onclick: openMenu }, mark("more"), "More", badge()),
    );
    const nodes = status?.nodes.filter((node) => node.self || isServing(node)) ?? [];
    nodes.sort((a, b) => a.name.localeCompare(b.name));
    show(
      asked,
      nodes.map((node) => h("option", { value: node.id, "data-key": node.id }, node.name)),
    );
    if (document.activeElement !== asked) asked.value = status?.id ?? "";
    show(
      account,
      rights.user && h("bdi", { class: "cut" }, rights.user),
      !rights.may_change && status && h("span", "read only"),
      mark("more"),
      h("span", { class: "sr" }, "More"),
    );
    show(banner, silence());
    document.body.classList.toggle("stale", flock.failure !== null);
  };
  onFlock(signal, render);
  onAddress(signal, [], render);
  prefersDark.addEventListener("change", applyTheme, { signal });
  applyTheme();
  return [h("header", brand, nav, finder(), h("label", { class: "asked" }, "as seen by ", asked), account), banner];
}
