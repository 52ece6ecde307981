// Sends requests to the node that served the page. Addresses are relative, so a proxy may add a prefix.

/** @typedef {Record<string, string | number | boolean | null | undefined>} Query */

const LOGIN_KEY = "flockmq-authorization";
/** A node answers within 10 s, so a longer silence means that it is gone. */
const ANSWER_MS_MAX = 15_000;
const RECONNECT_MS = 1000;

/** Whether the user is logging out. A further request would open the browser's login dialog. */
let isLeaving = false;

/** A request that failed. The status is 0 if the node did not answer. */
export class Failure extends Error {
  /**
   * @param {number} status
   * @param {string} message
   */
  constructor(status, message) {
    super(message);
    this.status = status;
  }
}

/** @param {unknown} error */
export const failureOf = (error) =>
  error instanceof Failure ? error : new Failure(0, error instanceof Error ? error.message : String(error));

/** Whether this tab has credentials of its own. */
export const hasLogin = () => sessionStorage.getItem(LOGIN_KEY) !== null;

/**
 * Sends this header from now on, if the node accepts it. It is kept for this tab only.
 * @param {string} authorization
 */
async function useLogin(authorization) {
  // Without the browser's credentials, a wrong login does not open the browser's own dialog.
  const rights = await get("whoami", {}, { headers: { Authorization: authorization }, credentials: "omit" });
  if (rights.logged_in === false)
    throw new Failure(401, "this node has neither `http.users_file` nor `http.token_file`");
  sessionStorage.setItem(LOGIN_KEY, authorization);
}

/** @param {string} token The empty string ends this tab's login. */
export async function useToken(token) {
  if (!token) return sessionStorage.removeItem(LOGIN_KEY);
  if (!/^[!-~]+$/.test(token)) throw new Failure(400, "a token may contain only letters, digits and punctuation");
  await useLogin(`Bearer ${token}`);
}

/** @type {(name: string, password: string) => Promise<void>} */
export const usePassword = (name, password) =>
  useLogin(`Basic ${btoa(String.fromCharCode(...new TextEncoder().encode(`${name}:${password}`)))}`);

/** Replaces the password of the browser's own dialog by a placeholder. Only `XMLHttpRequest` can do that. */
export const forgetBrowserLogin = () =>
  new Promise((onloadend) => {
    isLeaving = true;
    const request = Object.assign(new XMLHttpRequest(), { onloadend, timeout: ANSWER_MS_MAX });
    request.open("GET", new URL("logout", location.origin + location.pathname), true, "logged-out", "-");
    request.send();
  });

/**
 * Encodes a name as one segment of a path.
 * @param {string} name
 */
export function segment(name) {
  if (/^\.\.?$/.test(name)) throw new Failure(400, "a browser cannot request this name: use the `flockmq` command");
  return encodeURIComponent(name);
}

/**
 * @param {string} path
 * @param {Query} query
 * @param {RequestInit} options
 */
async function send(path, query, options) {
  if (isLeaving) throw new Failure(0, "you are logged out");
  // URLSearchParams would write a space as a plus sign, which a node takes literally.
  const pairs = Object.entries(query)
    .filter(([, value]) => value !== null && value !== undefined)
    .map(([name, value]) => `${name}=${encodeURIComponent(String(value))}`);
  const login = sessionStorage.getItem(LOGIN_KEY);
  const headers = { ...(login && { Authorization: login }), ...options.headers };
  // `fetch` refuses a relative address if the page's own has a name and password in it.
  const url = new URL(
    `api/v1/${path}${pairs.length ? "?" : ""}${pairs.join("&")}`,
    location.origin + location.pathname,
  );
  const response = await fetch(url, { ...options, headers }).catch(() => {
    throw new Failure(0, "the node does not respond");
  });
  if (response.ok) return response;
  // Repeating a revoked token each second would lock this address out.
  if (response.status === 401 && headers.Authorization === login) sessionStorage.removeItem(LOGIN_KEY);
  const body = await response.json().catch(() => null);
  throw new Failure(response.status, body?.error ?? `the node responded with status ${response.status}`);
}

/**
 * @param {string} path
 * @param {Query} query
 * @param {RequestInit} options
 * @returns {Promise<any>}
 */
const exchange = async (path, query, options) =>
  (await send(path, query, { ...options, signal: AbortSignal.timeout(ANSWER_MS_MAX) })).json();

/**
 * @param {string} path The path below `/api/v1/`.
 * @param {Query} [query]
 * @param {RequestInit} [options]
 */
export const get = (path, query = {}, options = {}) => exchange(path, query, options);

/** @type {(path: string, query: Query) => Promise<Blob>} */
export const getBytes = async (path, query) => (await send(path, query, {})).blob();

/**
 * @param {string} path
 * @param {object} body
 * @param {string} [method]
 */
export const post = (path, body, method = "POST") =>
  exchange(path, {}, { method, headers: { "Content-Type": "application/json" }, body: JSON.stringify(body) });

/**
 * @param {string} path
 * @param {Query} [query]
 */
export const remove = (path, query = {}) => exchange(path, query, { method: "DELETE" });

/**
 * Turns a 404 into `null`.
 * @param {unknown} error
 */
export function nullIfMissing(error) {
  if (failureOf(error).status === 404) return null;
  throw error;
}

/** @param {number} ms */
export const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

/**
 * Reads one connection of an event stream until it ends or the tab is hidden.
 * @param {Response} response
 * @param {(name: string, data: any) => void} received
 */
async function readEvents(response, received) {
  const reader = response.body?.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  while (reader && !document.hidden) {
    const { done, value } = await reader.read();
    if (done) return;
    const events = (rest + value).split("\n\n");
    rest = events.pop() ?? "";
    for (const lines of events.map((event) => event.split("\n"))) {
      const field = (/** @type {string} */ name) =>
        lines.filter((line) => line.startsWith(name)).map((line) => line.slice(name.length).trim());
      const data = field("data:").join("\n");
      if (data) received(field("event:")[0] ?? "message", JSON.parse(data));
    }
  }
  await reader?.cancel();
}

/**
 * Follows server-sent events until the signal aborts, and reconnects whenever the stream ends. `EventSource` cannot
 * send a token. A hidden tab gives its connection back, because a browser opens only six to one host.
 * @param {string} path
 * @param {Query} query
 * @param {AbortSignal} signal
 * @param {(name: string, data: any) => void} received
 * @param {(failure: Failure) => void} failed
 */
export async function follow(path, query, signal, received, failed) {
  while (!signal.aborted) {
    const begun = Date.now();
    try {
      if (!document.hidden) await readEvents(await send(path, query, { signal }), received);
    } catch (error) {
      if (signal.aborted) return;
      failed(failureOf(error));
      if (failureOf(error).status === 400) return;
    }
    await sleep(RECONNECT_MS - (Date.now() - begun));
  }
}
