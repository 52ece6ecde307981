// The tab Sources of the page Access: the identity sources of all nodes, a trial of a login, and the refresh.

import { post } from "../core/api.js";
import { h } from "../core/dom.js";
import { count, duration, figure, sum } from "../core/format.js";
import { entryButtons } from "../parts/config_entries.js";
import { addEntry } from "../parts/config_forms.js";
import { action, table } from "../parts/controls.js";
import { ask, tell } from "../parts/dialogs.js";
import { marked } from "../parts/marks.js";
import { hint, missing, name, names, note, prose } from "../parts/text.js";

/** @import { Unreachable } from "../core/types.js" */
/** @typedef {{name: string, location: string, state: string, last_error: string | null, last_error_seconds_ago: number | null, allowed: number, denied: number, failed: number}} Source */
/** @typedef {{login: string, source: string | null, cause: string | null, user: string | null, groups: string[], superuser: boolean, seconds_left: number | null, rules: string[], access: {action: string, result: string, by: string} | null}} Outcome */

const RULES_SHOWN = 20;
/** @type {Record<string, string>} */
const MARKS = { up: "live", failing: "suspect", down: "down", unused: "unknown" };
/** @type {Record<string, string>} */
const RESULTS = { allow: "is allowed", deny: "is denied", error: "has failed" };

/** @param {Outcome} outcome */
const showOutcome = ({ login, source, cause, user, groups, superuser, seconds_left: left, rules, access }) =>
  tell(
    `The login ${RESULTS[login]}.`,
    source && h("p", "Source: ", name(source)),
    cause && note("warn", `Reason: ${cause}`),
    user && h("p", superuser ? "Superuser: " : "User: ", name(user)),
    groups.length > 0 && h("p", "Groups: ", names(groups)),
    left !== null && h("p", `It expires in ${duration(left)}.`),
    access && [
      h(
        "p",
        marked(access.result === "allow" ? "healthy" : "refused", `The ${access.action} ${RESULTS[access.result]}.`),
      ),
      hint(`Reason: ${access.by}`),
    ],
    rules.length > 0 && h("p", `${count(rules.length, "rule")} from the sources:`),
    rules.slice(0, RULES_SHOWN).map((rule) => h("div", name(rule))),
    rules.length > RULES_SHOWN && hint(prose("`flockmq auth try` lists them all.")),
  );

/** @param {() => unknown} done */
const tryLogin = (done) =>
  ask({
    title: "Test a login",
    text: "This node checks the login as for a real client, but opens no session.",
    fields: [
      { name: "user", label: "User" },
      { name: "password", label: "Password or token", type: "password" },
      { name: "client", label: "Client", example: "auth-try" },
      { name: "topic", label: "Topic", example: "optional" },
      {
        name: "action",
        label: "Action",
        options: [
          ["publish", "publish"],
          ["subscribe", "subscribe"],
        ],
      },
    ],
    verb: "Test",
    async run(values) {
      showOutcome(await post("auth/try", Object.fromEntries(Object.entries(values).filter(([, value]) => value))));
      done();
    },
  });

/** @param {() => unknown} done */
const refresh = (done) =>
  ask({
    title: "Refresh the sources",
    text: "All nodes clear their caches, and fetch the permissions of connected clients again.",
    fields: [{ name: "user", label: "User", example: "all users" }],
    verb: "Refresh",
    async run({ user }) {
      /** @type {{nodes: {failed: number | null}[], unreachable: Unreachable[]}} */
      const { nodes, unreachable } = await post("auth/refresh", user ? { user } : {});
      done();
      const outcome = `The caches of ${count(nodes.length, "node")} are cleared.`;
      const failed = sum(nodes.map((node) => node.failed ?? 0));
      const notes = [
        failed > 0 &&
          note("warn", `${count(failed, "client keeps", "clients keep")} previous permissions: a source is failing.`),
        nodes.some((node) => node.failed === null) && note("warn", "Some permissions are still being fetched."),
        ...unreachable.map((node) => note("warn", name(node.name), `: ${node.reason}.`)),
      ].filter(Boolean);
      if (notes.length === 0) return outcome;
      tell(outcome, notes);
      return null;
    },
  });

/** @type {(answer: {nodes: {node: string, sources: Source[]}[], unreachable: Unreachable[], keys: string[] | null}, done: () => unknown) => import("./access.js").View} */
export const sources = ({ nodes, unreachable, keys }, done) => {
  const rows = nodes.flatMap(({ node, sources }) => sources.map((source) => ({ node, ...source })));
  const distinct = (/** @type {Source[]} */ some) => new Set(some.map((source) => source.name)).size;
  const failing = distinct(rows.filter(({ state }) => state === "down" || state === "failing"));
  return {
    said: failing
      ? `${count(failing, "auth source is failing", "auth sources are failing")}.`
      : `${count(distinct(rows), "auth source is", "auth sources are")} configured.`,
    about: prose("Each node queries its `[[auth.source]]` in this order, after the built-in users."),
    add: h(
      "div",
      { class: "actions" },
      action("Refresh…", () => refresh(done)),
      action("Add a source…", () => addEntry("auth.source", done)),
      action("Test a login…", () => tryLogin(done), "main"),
    ),
    rows: [
      missing(unreachable, "sources"),
      table(
        "Auth sources",
        [
          ["Source", "wrap"],
          ["Node", "w2"],
          ["State", "w2"],
          ["Allowed", "w2 right wide-only"],
          ["Denied", "w2 right wide-only"],
          ["Failed", "w2 right wide-only"],
        ],
        rows.map((row) => [
          [
            name(row.name),
            h("span", { class: "ink2 wide-only" }, ` ${row.location}`),
            row === rows.find((it) => it.name === row.name) &&
              h("div", { class: "actions" }, entryButtons(keys, "auth.source", row.name, done)),
            row.last_error &&
              h("div", { class: "ink2" }, `${duration(row.last_error_seconds_ago ?? 0)} ago: ${row.last_error}`),
          ],
          name(row.node),
          marked(MARKS[row.state] ?? "unknown", row.state),
          ...[row.allowed, row.denied, row.failed].map(figure),
        ]),
        "No sources.",
      ),
    ],
  };
};
