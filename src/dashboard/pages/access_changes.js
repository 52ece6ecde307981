// Holds the questions that change users, rules and API keys.

import { post, remove } from "../core/api.js";
import { h } from "../core/dom.js";
import { capital, count } from "../core/format.js";
import { lasting } from "../parts/changes.js";
import { ask, tell } from "../parts/dialogs.js";
import { hint, name, note } from "../parts/text.js";

/** @import { Child } from "../core/dom.js" */
/** @typedef {{applied: unknown[], pending: {name: string, reason: string}[], warnings: string[]}} Spread */
/** @typedef {() => unknown} Done */

/**
 * Reports how far a change has spread. Nodes that lack it, and warnings, need a dialog that stays.
 * @param {Spread} spread
 * @param {Done} done
 * @param {Child} [extra]
 */
function report({ applied, pending, warnings }, done, extra) {
  done();
  const outcome = `The change is in force at ${count(applied.length, "node")}.`;
  if (!extra && pending.length + warnings.length === 0) return outcome;
  const lacking = pending.map((node) => note("warn", name(node.name), `: ${node.reason}.`));
  tell(
    outcome,
    extra,
    lacking,
    warnings.map((warning) => note("warn", capital(warning))),
  );
  return null;
}

/** @param {Done} done */
export const addUser = (done) =>
  ask({
    title: "Add an MQTT user",
    fields: [
      { name: "name", label: "Name", required: true },
      { name: "password", label: "Password", type: "password", required: true },
    ],
    verb: "Add user",
    run: async (values) => report(await post("users", values), done),
  });

/** @type {(user: string, done: Done) => void} */
export const setPassword = (user, done) =>
  ask({
    title: ["Set the password of ", name(user)],
    fields: [{ name: "password", label: "New password", type: "password", required: true }],
    verb: "Set password",
    run: async ({ password }) => report(await post("users/password", { name: user, password }), done),
  });

/** @param {Done} done */
export const addRule = (done) =>
  ask({
    title: "Add an access rule",
    text: "An empty field matches everything. The first rule that matches decides.",
    fields: [
      {
        name: "permission",
        label: "Permission",
        options: [
          ["deny", "deny"],
          ["allow", "allow"],
        ],
      },
      {
        name: "action",
        label: "Action",
        options: [
          ["all", "publish and subscribe"],
          ["publish", "publish"],
          ["subscribe", "subscribe"],
        ],
      },
      { name: "topic", label: "Topic filter", example: "sensors/#" },
      { name: "user", label: "User" },
      { name: "client_id", label: "Client" },
      { name: "address", label: "Address", example: "10.0.0.0/8" },
      { name: "priority", label: "Priority, lowest first", value: "100", required: true },
    ],
    verb: "Add rule",
    async run({ permission, action, priority, ...conditions }) {
      if (!/^\d+$/.test(priority)) throw new Error("the priority is a whole number");
      const lists = Object.entries(conditions).map(([key, value]) => [key, value ? [value] : []]);
      return report(
        await post("rules", { permission, action, priority: Number(priority), ...Object.fromEntries(lists) }),
        done,
      );
    },
  });

/** @param {Done} done */
export const addKey = (done) =>
  ask({
    title: "Create an API key",
    fields: [
      { name: "name", label: "Name", example: "grafana", required: true },
      {
        name: "role",
        label: "Role",
        options: [
          ["viewer", "viewer"],
          ["operator", "operator"],
        ],
      },
      {
        name: "seconds",
        label: "Duration",
        options: [
          ["", "until revoked"],
          ["86400", "1 day"],
          ["2592000", "30 days"],
          ["31536000", "1 year"],
        ],
      },
    ],
    verb: "Create key",
    async run({ seconds, ...values }) {
      const answer = await post("keys", { ...values, ...lasting(seconds) });
      return report(answer, done, [
        hint("Copy the token now. It is not shown again."),
        h("pre", { class: "command" }, answer.token),
      ]);
    },
  });

/**
 * @param {"users" | "rules" | "keys"} kind
 * @param {string} subject The name, or the id of a rule.
 * @param {Done} done
 */
export function removeEntry(kind, subject, done) {
  const [noun, text] = {
    users: ["user", "The user can no longer log in at any node."],
    rules: subject.includes(":")
      ? ["imported rules of", "They are removed together. The rules after them decide instead, at all nodes."]
      : ["rule", "The rules after it decide instead, at all nodes."],
    keys: ["key", "Its token stops working at all nodes."],
  }[kind];
  ask({
    title: [`Remove the ${noun} `, name(subject), "?"],
    text,
    verb: "Remove",
    danger: true,
    run: async () => report(await remove(kind, { [kind === "rules" ? "id" : "name"]: subject }), done),
  });
}
