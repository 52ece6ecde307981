// The page Access: MQTT users, access rules, API keys, bans and identity sources, for all nodes at once.

import { onAddress, parameter } from "../core/address.js";
import { get } from "../core/api.js";
import { h, show } from "../core/dom.js";
import { local } from "../core/flock.js";
import { clock, count, duration } from "../core/format.js";
import { watch } from "../core/watch.js";
import { ban, liftBan } from "../parts/changes.js";
import { entryKeys } from "../parts/config_entries.js";
import { action, field, pager, table, tabs } from "../parts/controls.js";
import { marked } from "../parts/marks.js";
import { hint, name, names, problem, prose, sentence } from "../parts/text.js";
import { addKey, addRule, addUser, importUsers, removeEntry, setPassword } from "./access_changes.js";
import { sources } from "./access_sources.js";

/** @import { Child } from "../core/dom.js" */
/** @typedef {{said: string, about: Child, add: Child, rows: Child}} View */
/** @typedef {() => unknown} Done */
/** @typedef {{id: string, priority: number, permission: string, action: string, user: string[], client_id: string[], address: string[], topic: string[], topic_eq: string[], qos: number[], retain: boolean | null}} Rule */

const RULES_PER_PAGE = 200;

/** @type {(answer: {users: {name: string, changed_ms: number, in_file: boolean}[], total: number, next: string | null, file_users: number | null, allow_anonymous: boolean}, done: Done) => View} */
const users = (answer, done) => ({
  said: `${count(answer.total, "user is", "users are")} managed here.`,
  about: [
    answer.file_users !== null && `The password file has ${count(answer.file_users, "more user")}. `,
    prose(
      answer.allow_anonymous
        ? "Clients may also connect without a name: see `auth.allow_anonymous`."
        : "Clients must log in.",
    ),
  ],
  add: h(
    "div",
    { class: "actions" },
    action("Import…", () => importUsers(done)),
    action("Add a user…", () => addUser(done), "main"),
  ),
  rows: [
    table(
      "Users",
      [["User"], ["Password set", "w3 wide-only"], ["Change", "w3 right"], ["Remove", "w2 right"]],
      answer.users.map((user) => [
        [
          name(user.name),
          user.in_file && h("span", { class: "ink2" }, " is also in the password file, which takes precedence"),
        ],
        clock(local(user.changed_ms)),
        action("Set password…", () => setPassword(user.name, done), "small"),
        action("Remove…", () => removeEntry("users", user.name, done), "small danger"),
      ]),
      "No users.",
    ),
    pager(answer.next),
  ],
});

/** @param {Rule} rule */
function conditions(rule) {
  const lists = {
    topic: rule.topic,
    "exact topic": rule.topic_eq,
    user: rule.user,
    client: rule.client_id,
    address: rule.address,
    QoS: rule.qos.map(String),
  };
  const parts = Object.entries({ ...lists, retain: rule.retain === null ? [] : [String(rule.retain)] }).filter(
    ([, list]) => list.length > 0,
  );
  return parts.length
    ? parts.map(([label, list]) => h("div", h("span", { class: "ink2" }, `${label} `), names(list)))
    : "everything";
}

/** @type {(answer: {rules: Rule[], next: string | null, total: number, file_rules: number, no_match: string}, done: Done) => View} */
const rules = (answer, done) => ({
  said: `${count(answer.total, "ACL rule is", "ACL rules are")} managed here.`,
  about: `They are checked in this order, before ${count(answer.file_rules, "rule")} in the configuration files. If none matches: ${answer.no_match}.`,
  add: action("Add a rule…", () => addRule(done), "main"),
  rows: [
    (answer.next || parameter("after") || parameter("general")) &&
      tabs("general", [
        ["", "All rules"],
        ["true", "Without those for one user or client"],
      ]),
    table(
      "Rules",
      [
        ["Priority", "w1 right wide-only"],
        ["Permission", "w3"],
        ["Applies to", "wrap"],
        ["Remove", "w2 right"],
      ],
      answer.rules.map((rule) => [
        rule.priority,
        marked(rule.permission === "allow" ? "healthy" : "refused", `${rule.permission} ${rule.action}`),
        [conditions(rule), h("div", { class: "ink2" }, "id ", name(rule.id))],
        action("Remove…", () => removeEntry("rules", rule.id, done), "small danger"),
      ]),
      "No rules.",
    ),
    pager(answer.next),
  ],
});

/** @type {(answer: {keys: {name: string, role: string, expires_ms: number | null, expired: boolean}[]}, done: Done) => View} */
const keys = (answer, done) => ({
  said: `${count(answer.keys.filter((key) => !key.expired).length, "API key is", "API keys are")} valid.`,
  about: "A key lets a script or a scraper use the HTTP API of every node.",
  add: action("Create a key…", () => addKey(done), "main"),
  rows: table(
    "API keys",
    [["Key"], ["Role", "w2"], ["Expires", "w3 wide-only"], ["Remove", "w2 right"]],
    answer.keys.map((key) => [
      name(key.name),
      key.role,
      key.expired ? marked("left", "expired") : key.expires_ms ? clock(local(key.expires_ms)) : "never",
      action("Remove…", () => removeEntry("keys", key.name, done), "small danger"),
    ]),
    "No keys.",
  ),
});

/** @type {(answer: {bans: {who: string, seconds_left: number | null, reason: string}[]}, done: Done) => View} */
const bans = (answer, done) => ({
  said: answer.bans.length ? `${count(answer.bans.length, "ban is", "bans are")} in effect.` : "There are no bans.",
  about: "A ban refuses a client, a user or an address on every node.",
  add: action("Ban…", () => ban("", done), "main"),
  rows: table(
    "Bans",
    [["Target"], ["Expires in", "w2"], ["Reason", "wide-only"], ["Lift", "w2 right"]],
    answer.bans
      .filter(({ who }) => who.includes(parameter("find")))
      .slice(0, 500)
      .map(({ who, seconds_left: left, reason }) => [
        name(who),
        left === null ? "never" : duration(left),
        h("bdi", reason),
        action("Lift…", () => liftBan(who, done), "small"),
      ]),
    "No bans.",
  ),
});

/** @type {Map<string, (answer: any, done: Done) => View>} */
const VIEWS = new Map(Object.entries({ users, rules, keys, bans, sources }));

const currentTab = () => (VIEWS.has(parameter("tab")) ? parameter("tab") : "users");

/** @param {string} tab */
function query(tab) {
  const [find, after, general] = ["find", "after", "general"].map((key) => parameter(key) || null);
  if (tab === "rules") return { user: find, client_id: find, general, after, limit: RULES_PER_PAGE };
  return tab === "users" ? { name: find, after } : {};
}

/** @type {import("../main.js").Page["mount"]} */
export function mount(root, signal) {
  const [top, choices, list] = [h("div", { class: "sky stack" }), h("div"), h("div")];
  const search = field(signal, "find", { placeholder: "Part of a name", "aria-label": "Find a name" }, ["after"]);
  const load = async () => {
    const tab = currentTab();
    if (tab === "sources") return { tab, answer: { ...(await get("auth/status")), keys: await entryKeys() } };
    return { tab, answer: await get(tab, query(tab)) };
  };
  const loaded = watch(signal, 5000, load, render);

  function render() {
    const view = loaded.value && VIEWS.get(loaded.value.tab)?.(loaded.value.answer, loaded.refresh);
    show(
      top,
      h(
        "div",
        { class: "title" },
        h("div", sentence(view?.said ?? "Access"), hint(view?.about ?? "\u00a0")),
        view?.add,
      ),
      problem(loaded.failure),
    );
    show(
      choices,
      tabs("tab", [
        [parameter("tab") === "users" ? "users" : "", "Users"],
        ["rules", "Rules"],
        ["keys", "API keys"],
        ["bans", "Bans"],
        ["sources", "Sources"],
      ]),
    );
    search.hidden = !["users", "rules", "bans"].includes(currentTab());
    search.placeholder = currentTab() === "rules" ? "Exact user name or client ID" : "Part of a name";
    show(list, view?.rows);
  }

  root.append(top, h("div", { class: "paper stack" }, h("div", { class: "filters" }, choices, search), list));
  onAddress(signal, ["tab"], loaded.reset);
  onAddress(signal, ["find", "after", "general"], loaded.refresh);
  render();
}
