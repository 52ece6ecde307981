// Keeps the whole view in the fragment of the address, as `#/page?name=value`.

/** @typedef {Record<string, string | number | null | undefined>} Parameters */

const changes = new EventTarget();
const announce = () => changes.dispatchEvent(new Event("change"));
addEventListener("hashchange", announce);

function parse() {
  const [, page = "", query = ""] = /^#\/([^?]*)\??(.*)$/s.exec(location.hash) ?? [];
  // Links of earlier releases name the page Subscriptions `sharing`.
  return { page: page === "sharing" ? "subscriptions" : page || "flock", query: new URLSearchParams(query) };
}

/** The name of the page that is shown. */
export const currentPage = () => parse().page;

/**
 * The value of a parameter, or the empty string.
 * @param {string} name
 */
export const parameter = (name) => parse().query.get(name) ?? "";

/**
 * Builds the address of a page. The asked node is carried along, and empty parameters are left out.
 * @param {string} page
 * @param {Parameters} [parameters]
 */
export function to(page, parameters = {}) {
  const pairs = Object.entries({ at: parameter("at"), ...parameters })
    .filter(([, value]) => (value ?? "") !== "")
    .map(([name, value]) => [name, String(value)]);
  const query = new URLSearchParams(pairs).toString().replaceAll("%2F", "/");
  return `#/${page}${query && "?"}${query}`;
}

/**
 * Builds the address of the present view with some parameters changed.
 * @param {Parameters} parameters
 */
export const here = (parameters) => to(currentPage(), { ...Object.fromEntries(parse().query), ...parameters });

/**
 * Opens a view, as a step that the browser's Back button undoes.
 * @param {string} address
 */
export function go(address) {
  history.pushState(null, "", address);
  announce();
}

/**
 * Changes parameters without a new step in the browser's history.
 * @param {Parameters} parameters
 */
export function amend(parameters) {
  history.replaceState(null, "", here(parameters));
  announce();
}

/**
 * Calls `changed` when one of these parameters changes, or at every change of the address if none is named.
 * @param {AbortSignal} signal
 * @param {string[]} names
 * @param {() => void} changed
 */
export function onAddress(signal, names, changed) {
  const read = () => (names.length ? JSON.stringify(names.map(parameter)) : location.hash);
  let seen = read();
  const check = () => {
    if (seen === read()) return;
    seen = read();
    changed();
  };
  changes.addEventListener("change", check, { signal });
}
