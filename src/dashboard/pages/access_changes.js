// Holds the questions that change users, rules and API keys.

import { failureOf, post, remove } from "../core/api.js";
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
  const outcome = `The change is in effect on ${count(applied.length, "node")}.`;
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

const FILE_BYTES_MAX = 8 << 20;

/** @type {(file: File) => Promise<string>} */
const base64Of = (file) =>
  new Promise((resolve, reject) => {
    const reader = new FileReader();
    reader.onload = () => resolve(String(reader.result).replace(/^data:.*?(;base64,|$)/, ""));
    reader.onerror = () => reject(new Error("the file cannot be read"));
    reader.readAsDataURL(file);
  });

/** @type {(contents: {users: number, rules: number, warnings: string[], batches: object[]}, done: Done) => void} */
const confirmImport = ({ users, rules, warnings, batches }, done) =>
  ask({
    title: `Import ${count(users, "user")}${rules ? ` and ${count(rules, "rule")}` : ""}?`,
    text: "The whole file is valid. Users with the same names are replaced.",
    contents: warnings.map((warning) => note("warn", capital(warning))),
    verb: "Import",
    async run(_, progress) {
      /** @type {Spread} */
      let spread = { applied: [], pending: [], warnings: [] };
      for (const [index, batch] of batches.entries()) {
        progress(`Importing part ${index + 1} of ${batches.length}…`);
        const answer = await post("users/import", batch).catch((error) => {
          throw new Error(
            `${failureOf(error).message}; ${index} of ${batches.length} parts are imported, and you can run the import again`,
          );
        });
        spread = { ...answer, warnings: [...new Set([...spread.warnings, ...answer.warnings])] };
      }
      return report(spread, done);
    },
  });

/** @param {Done} done */
export function importUsers(done) {
  /** @type {(words: string[]) => [string, string][]} */
  const options = (words) => ["", ...words].map((word) => [word, word || "as in EMQX"]);
  const folded = "Hashes that do not name their algorithm";
  ask({
    title: "Import users",
    text: "A CSV file with the columns username and password or password_hash, a JSON file, or a password file.",
    fields: [
      { name: "file", label: "File", type: "file", required: true },
      { name: "hash", label: "Algorithm", options: options(["plain", "md5", "sha1", "sha256", "sha512"]), folded },
      { name: "salt", label: "Salt position", options: options(["prefix", "suffix", "disable"]), folded },
    ],
    verb: "Check the file",
    async run({ hash, salt }, _, form) {
      const file = /** @type {File} */ (form.get("file"));
      if (file.size > FILE_BYTES_MAX) throw new Error("the file has more than 8 MiB: use `flockmq users import`");
      const body = { name: file.name, base64: await base64Of(file), hash: hash || null, salt_position: salt || null };
      const contents = await post("users/file", body, "PUT");
      if (contents.batches.length === 0) throw new Error("the file has no users or rules");
      confirmImport(contents, done);
    },
  });
}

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
    title: "Add an ACL rule",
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
      if (!/^\d+$/.test(priority)) throw new Error("the priority must be a whole number");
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
    users: ["user", "The user can no longer log in on any node."],
    rules: subject.includes(":")
      ? ["imported rules of", "They are removed together. The rules after them decide instead, on all nodes."]
      : ["rule", "The rules after it decide instead, on all nodes."],
    keys: ["key", "Its token stops working on all nodes."],
  }[kind];
  ask({
    title: [`Remove the ${noun} `, name(subject), "?"],
    text,
    verb: "Remove",
    danger: true,
    run: async () => report(await remove(kind, { [kind === "rules" ? "id" : "name"]: subject }), done),
  });
}
