// Previews and makes changes of the cluster configuration.

import { post } from "../core/api.js";
import { h } from "../core/dom.js";
import { capital, count } from "../core/format.js";
import { ask, tell, toast } from "./dialogs.js";
import { hint, name, names, note, prose } from "./text.js";

/** @import { Child } from "../core/dom.js" */
/** @typedef {{key: string, before: string | null, after: string | null}} Difference */
/** @typedef {{name: string, reason: string, needs_restart: string[]}} NodeOutcome */
/** @typedef {{revision: number | null, changes: Difference[], applied: NodeOutcome[], failed: NodeOutcome[], absent: NodeOutcome[], warnings: string[]}} Outcome */

/** @param {Difference[]} changes */
export const diff = (changes) =>
  h(
    "div",
    { class: "payload diff", tabindex: 0, role: "group", "aria-label": "Differences" },
    changes.map(({ key, before, after }) => [
      before !== null && h("del", { class: "line" }, `${key} = ${before}`),
      after !== null && h("ins", { class: "line" }, `${key} = ${after}`),
    ]),
  );

/** @param {Outcome} outcome */
const remarks = ({ applied, failed, absent, warnings }) => [
  ...[...failed, ...absent].map((node) => note("warn", name(node.name), `: ${node.reason}.`)),
  ...applied
    .filter((node) => node.needs_restart.length > 0)
    .map((node) => note("warn", name(node.name), " needs a restart for ", names(node.needs_restart), ".")),
  ...warnings.map((warning) => note("warn", prose(capital(warning)))),
];

/**
 * Has all nodes validate a change, shows its differences, and makes it once that is confirmed.
 * @param {object} change
 * @param {Child} change.title
 * @param {Child} [change.text] Its consequences.
 * @param {"set" | "unset" | "apply" | "rollback"} change.path
 * @param {object} change.body
 * @param {() => unknown} change.done
 */
export async function review({ title, text, path, body, done }) {
  /** @type {Outcome} */
  const planned = await post(`config/${path}`, { ...body, dry_run: true });
  if (planned.changes.length === 0) return (done(), toast("Nothing has changed."));
  ask({
    title,
    text: text ?? `${count(planned.applied.length, "node has", "nodes have")} validated this change.`,
    contents: [diff(planned.changes), remarks(planned)],
    verb: "Apply",
    danger: path === "unset",
    async run() {
      /** @type {Outcome} */
      const outcome = await post(`config/${path}`, body);
      done();
      const said = `Revision ${outcome.revision} is live on ${count(outcome.applied.length, "node")}.`;
      if (outcome.failed.length === 0) return said;
      tell(said, hint("The others keep trying."), remarks(outcome));
      return null;
    },
  });
}

/**
 * Like `review`, for a button of a page. A refusal gets a dialog.
 * @param {Parameters<typeof review>[0]} change
 */
export const propose = (change) =>
  review(change).catch((error) => tell("The change is refused.", note("down", prose(capital(error.message)))));

/** @type {Record<string, string>} */
const LEFT_BEHIND = {
  bridge: "Its queue stays until it is purged.",
  webhook: "Its queue stays until it is purged.",
  stream: "Its messages stay until they are purged.",
  auth: "Its users can no longer log in.",
};

/** @type {(key: string, done: () => unknown) => unknown} */
export const removeEntry = (key, done) =>
  propose({
    title: ["Remove ", name(key), "?"],
    text: LEFT_BEHIND[key.split(".")[0]],
    path: "unset",
    body: { key },
    done,
  });
