// Holds the state that all pages share: the nodes, the last ten minutes, the alarms and the user's rights.

import { onAddress, parameter } from "./address.js";
import { follow, get, nullIfMissing } from "./api.js";
import { merge } from "./history.js";
import { watch } from "./watch.js";

/** @import { Alarm, History, Status, Unreachable } from "./types.js" */

/** The span of the history by the second. */
export const RECENT_SECONDS = 600;

const changes = new EventTarget();

export const flock = {
  /** The flock as the asked node sees it. @type {Status | null} */
  status: null,
  /** The id of the node that served the page. */
  ownId: "",
  /** The reader's time of the last status. */
  heardMs: 0,
  /** The reason why the status is not fresh. @type {import("./api.js").Failure | null} */
  failure: null,
  /** @type {History | null} */
  history: null,
  /** @type {{alarms: Alarm[], unreachable: Unreachable[]} | null} */
  alarms: null,
  /** @type {{user: string | null, logged_in?: boolean, may_change: boolean, reason: string | null}} */
  rights: { user: null, may_change: false, reason: "the node has not responded yet" },
  /** The milliseconds by which the reader's clock is ahead of the node's. */
  skewMs: 0,
};

/** Tells all pages to draw again. */
export const redraw = () => void changes.dispatchEvent(new Event("change"));

/**
 * Calls `changed` after each change of the shared state, about twice a second.
 * @param {AbortSignal} signal
 * @param {() => void} changed
 */
export const onFlock = (signal, changed) => changes.addEventListener("change", changed, { signal });

/**
 * Converts a time of the node's clock to the reader's.
 * @param {number} ms
 */
export const local = (ms) => ms + flock.skewMs;

/**
 * The path that asks one node for its own view.
 * @param {string} id
 * @param {string} path
 */
export const at = (id, path) => (/^[0-9a-f]+$/.test(id) && id !== flock.ownId ? `at/${id}/${path}` : path);

/** @param {History} fresh */
function record(fresh) {
  // A difference this small is the time in transit, and would only make the times jitter.
  const skewMs = Date.now() - fresh.now_ms;
  if (Math.abs(skewMs - flock.skewMs) > 5000) flock.skewMs = skewMs;
  flock.history = flock.history ? merge(flock.history, fresh, RECENT_SECONDS) : fresh;
  redraw();
}

/**
 * Loads the user's rights and the first status, and keeps the shared state fresh from then on.
 * @param {AbortSignal} signal
 */
export async function start(signal) {
  const loadStatus = async () => {
    /** @type {[Status, typeof flock.rights]} */
    const [own, rights] = await Promise.all([get("cluster"), get("whoami")]);
    Object.assign(flock, { ownId: own.id, rights });
    flock.status ??= own;
    const path = at(parameter("at"), "cluster");
    return path === "cluster" ? own : (/** @type {Status} */ (await get(path).catch(nullIfMissing)) ?? own);
  };
  await new Promise((loaded) => {
    const status = watch(signal, 1000, loadStatus, () => {
      flock.failure = status.failure;
      if (!status.failure) Object.assign(flock, { status: status.value, heardMs: Date.now() });
      redraw();
      loaded(null);
    });
    onAddress(signal, ["at"], status.refresh);
  });

  let completeUntilMs = 0;
  /** @type {(name: string, data: any) => void} */
  const received = (name, data) => {
    if (name === "alarms") flock.alarms = data;
    if (name !== "history") return redraw();
    // An event has the last five seconds. A longer gap is fetched.
    if (data.now_ms - completeUntilMs > 4000) get("history").then(record, () => (completeUntilMs = 0));
    completeUntilMs = data.now_ms;
    record(data);
  };
  // Without the stream, for example at the node's limit on streams, the same data is polled.
  const poll = async () => {
    const answers = await Promise.all([get("history"), get("alarms")]).catch(() => null);
    if (!answers) return;
    flock.alarms = answers[1];
    record(answers[0]);
  };
  void follow("events", {}, signal, received, poll);
}
