// Shows the buttons that edit and remove an entry of the cluster configuration.

import { h } from "../core/dom.js";
import { flock } from "../core/flock.js";
import { removeEntry } from "./config_changes.js";
import { editEntry, entries } from "./config_forms.js";
import { action } from "./controls.js";

/** The keys of all entries, or `null` for a caller who may not see them. @returns {Promise<string[] | null>} */
export const entryKeys = async () =>
  flock.rights.may_change
    ? entries().then(
        (all) => all.map(({ key }) => key),
        () => null,
      )
    : null;

/**
 * @param {string[] | null | undefined} keys
 * @param {string} section
 * @param {string} entry
 * @param {() => unknown} done
 */
export function entryButtons(keys, section, entry, done) {
  const key = `${section}.${entry}`;
  if (!keys?.includes(key)) return keys && h("span", { class: "ink2 from-file" }, "set in the nodes' files");
  return [
    action("Edit…", () => editEntry(section, entry, done), "small"),
    action("Remove…", () => removeEntry(key, done), "small danger"),
  ];
}
