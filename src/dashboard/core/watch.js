// Keeps the answer to a request fresh while a page is shown.

import { failureOf } from "./api.js";

/**
 * @template T
 * @typedef {object} Watch
 * @property {T | null} value The last answer. A failure leaves it in place.
 * @property {import("./api.js").Failure | null} failure The reason why the last request failed.
 * @property {() => Promise<void>} refresh Asks again at once. Answers to earlier requests are ignored.
 * @property {() => Promise<void>} reset Forgets the answer, and asks again.
 */

/**
 * Calls `load` now and `pauseMs` after each answer, except while the tab is hidden.
 * @template T
 * @param {AbortSignal} signal
 * @param {number} pauseMs
 * @param {() => Promise<T>} load
 * @param {() => void} changed
 * @returns {Watch<T>}
 */
export function watch(signal, pauseMs, load, changed) {
  let newest = 0;
  let timer = 0;
  const later = () => {
    timer = window.setTimeout(() => (document.hidden ? later() : watched.refresh()), pauseMs);
  };
  /** @type {Watch<T>} */
  const watched = {
    value: null,
    failure: null,
    async refresh() {
      clearTimeout(timer);
      const turn = ++newest;
      if (signal.aborted) return;
      const outcome = await load().then(
        (value) => ({ value, failure: null }),
        (error) => ({ failure: failureOf(error) }),
      );
      if (turn !== newest || signal.aborted) return;
      Object.assign(watched, outcome);
      later();
      changed();
    },
    reset() {
      Object.assign(watched, { value: null, failure: null });
      changed();
      return watched.refresh();
    },
  };
  signal.addEventListener("abort", () => clearTimeout(timer));
  queueMicrotask(watched.refresh);
  return watched;
}
