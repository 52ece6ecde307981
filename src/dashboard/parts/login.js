// Logs in with a form, and logs out.

import { failureOf, forgetBrowserLogin, get, usePassword, useToken } from "../core/api.js";
import { h, show } from "../core/dom.js";
import { flock } from "../core/flock.js";
import { mark } from "./marks.js";
import { hint, problem, prose, sentence } from "./text.js";

/** Whether the page was opened at the address that needs no login. */
export const isLoginAddress = () => location.pathname.endsWith("/login");

/** Forgets all credentials, and shows the form. A later login returns to the same view. */
export async function logOut() {
  await Promise.all([useToken(""), flock.rights.logged_in && forgetBrowserLogin()]);
  if (isLoginAddress()) location.reload();
  else location.assign(new URL(`login${location.hash}`, location.origin + location.pathname));
}

/** Fills the page with the form, until the node has accepted a login. */
export function askForLogin() {
  const name = h("input", { name: "username", autocomplete: "username", autocapitalize: "off", spellcheck: "false" });
  const secret = h("input", { name: "password", type: "password", autocomplete: "current-password", required: true });
  const [outcome, without] = [h("div", { role: "alert" }), h("div")];
  const form = h(
    "form",
    { class: "stack" },
    h("div", { class: "brand" }, mark("flock"), h("strong", "FlockMQ")),
    sentence("Log in"),
    h("label", h("span", "Name"), name),
    h("label", h("span", "Password, token or API key"), secret),
    hint(prose("A user of `http.users_file` needs a name. A token or an API key needs none.")),
    outcome,
    h("button", { class: "button main" }, "Log in"),
    without,
  );
  document.body.replaceChildren(h("main", { class: "login" }, form));
  name.focus();
  get("whoami", {}, { credentials: "omit" }).then(
    () => show(without, h("a", { href: `./${location.hash}` }, "Continue without logging in")),
    () => without.remove(),
  );
  return new Promise((accepted) => {
    form.onsubmit = (event) => {
      event.preventDefault();
      const login = name.value ? usePassword(name.value, secret.value) : useToken(secret.value.trim() || " ");
      login.then(accepted, (error) => show(outcome, problem(failureOf(error))));
    };
  });
}
