// The part of the page Settings that shows the cluster configuration and its history.

import { get } from "../core/api.js";
import { h } from "../core/dom.js";
import { flock, local } from "../core/flock.js";
import { clock, count } from "../core/format.js";
import { textOf } from "../core/schema.js";
import { diff, propose, removeEntry } from "../parts/config_changes.js";
import { NOUNS, addEntry, editEntry, editLimits } from "../parts/config_forms.js";
import { action, button, heading, table } from "../parts/controls.js";
import { tell } from "../parts/dialogs.js";
import { hint, name } from "../parts/text.js";

/** @import { Difference } from "../parts/config_changes.js" */
/** @import { Entry } from "../parts/config_forms.js" */
/** @typedef {{revision: number, at_ms: number, node: string, user: string, action: string, changes: Difference[]}} Revision */
/** @typedef {{entries: Entry[], revisions: Revision[]}} Managed */

/** Returns `null` for a viewer. @returns {Promise<Managed | null>} */
export async function loadManaged() {
  if (!flock.rights.may_change) return null;
  const [{ entries }, { revisions }] = await Promise.all([get("config/export"), get("config/history")]);
  return { entries, revisions };
}

/** @type {(entry: Entry, done: () => unknown) => import("../core/dom.js").Child[]} */
function entryRow({ key, value }, done) {
  const section = Object.keys(NOUNS).find((it) => key.startsWith(`${it}.`));
  const gist = section
    ? (value.url ?? value.servers ?? value.source ?? value.client_id ?? value.user ?? value.type)
    : value;
  return [
    name(key),
    name(textOf(gist).replaceAll("\n", ", ")),
    [
      section && action("Edit…", () => editEntry(section, key.slice(section.length + 1), done), "small"),
      " ",
      action("Remove…", () => removeEntry(key, done), "small danger"),
    ],
  ];
}

/** @type {(revision: Revision, isNewest: boolean, done: () => unknown) => import("../core/dom.js").Child[]} */
function revisionRow({ revision, at_ms: atMs, node, user, action: command, changes }, isNewest, done) {
  const showDiff = () => tell(`Revision ${revision}`, diff(changes));
  const title = isNewest ? `Undo revision ${revision}?` : `Return to revision ${revision}?`;
  const rollBack = () => propose({ title, path: "rollback", body: isNewest ? {} : { revision }, done });
  return [
    revision,
    clock(local(atMs)),
    [name(user), " at ", name(node)],
    name(command),
    [
      changes.length > 0 && button(count(changes.length, "change"), showDiff, "small"),
      " ",
      action(isNewest ? "Undo…" : "Roll back…", rollBack, "small"),
    ],
  ];
}

/** @type {(managed: Managed | null, done: () => unknown) => import("../core/dom.js").Child} */
export function managedSection(managed, done) {
  const actions = h(
    "div",
    { class: "actions" },
    action("Add a rate limit…", () => addEntry("rate_limit", done)),
    action("Edit the limits…", () => editLimits(done)),
  );
  if (!flock.rights.may_change) return [heading("Cluster-wide configuration"), hint("Only operators see it.")];
  return [
    heading("Cluster-wide configuration", actions),
    table(
      "Cluster-wide configuration",
      [["Entry"], ["Value", "wide-only"], ["Change", "buttons-cell right"]],
      managed?.entries.map((entry) => entryRow(entry, done)),
      "Nothing is set for the whole cluster yet.",
    ),
    managed !== null &&
      managed.revisions.length > 0 && [
        heading("History"),
        table(
          "History",
          [["No.", "w1"], ["Time", "w3 wide-only"], ["By", "wide-only"], ["Command"], ["Change", "buttons-cell right"]],
          managed.revisions.map((revision, index) => revisionRow(revision, index === 0, done)),
        ),
      ],
  ];
}
