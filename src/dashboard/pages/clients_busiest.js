// The table of the busiest clients on the page Clients. Its columns sort.

import { here, onAddress, parameter } from "../core/address.js";
import { get } from "../core/api.js";
import { h, show } from "../core/dom.js";
import { bytes, figure } from "../core/format.js";
import { watch } from "../core/watch.js";
import { addEntry } from "../parts/config_forms.js";
import { action, heading, table } from "../parts/controls.js";
import { clientLink, missing, problem } from "../parts/text.js";

/** @typedef {import("../core/types.js").Session & {traffic: {rate: number, byte_rate: number, dropped: number}}} Row */

const ROWS_MAX = 15;
const SORTS = { rate: "Published/s", bytes: "Bytes/s", queued: "Queued", dropped: "Dropped" };

const sort = () => (parameter("sort") in SORTS ? parameter("sort") : "rate");

/** @param {Row} row */
const cells = ({ client, queued, traffic }) => [
  clientLink(client),
  figure(traffic.rate),
  traffic.byte_rate ? bytes(traffic.byte_rate) : "–",
  figure(queued),
  figure(traffic.dropped),
  action(
    "Limit…",
    () => addEntry("rate_limit", () => {}, { name: client.replace(/[^\w-]/g, "-"), client_id: client }),
    "small",
  ),
];

/** @param {AbortSignal} signal */
export function busiestView(signal) {
  const root = h("section");
  /** The measurement visits every client, so it pauses while one is shown. */
  const load = async () => (parameter("client") ? null : get("sessions", { sort: sort(), limit: ROWS_MAX }));
  const ranked = watch(signal, 4000, load, render);

  function render() {
    /** @type {Row[] | undefined} */
    const rows = ranked.value?.sessions.filter((/** @type {Row} */ row) => !row.client.startsWith("$bridge/"));
    root.hidden = parameter("client") !== "" || rows?.length === 0;
    /** @type {[import("../core/dom.js").Child, string][]} */
    const columns = Object.entries(SORTS).map(([key, title]) => [
      h("a", { href: here({ sort: key }), "aria-current": key === sort() }, title, key === sort() && " ↓"),
      "right w2",
    ]);
    show(
      root,
      heading("Busiest clients"),
      table("Busiest clients", [["Client"], ...columns, ["Rate limit", "right w2"]], rows?.map(cells)),
      problem(ranked.failure),
      missing(ranked.value?.unreachable, "clients"),
    );
  }

  onAddress(signal, ["sort", "client"], () => (render(), ranked.refresh()));
  render();
  return root;
}
