// The checks of the forms for the cluster configuration. Each removes what it has added.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { text } from "node:stream/consumers";
import { DESKTOP, PHONE, audit, complaints, confirm, sees, visit } from "./browser.js";
import { until } from "./nodes.js";

/** @import { Page } from "playwright-core" */
/** @import { Stage } from "./drive.js" */

/** @type {(page: Page, name: string) => Promise<void>} */
const press = (page, name) => page.getByRole("button", { name, exact: true }).last().click();

/** @type {(page: Page, values: Record<string, string>) => Promise<void>} */
async function fill(page, values) {
  for (const [name, value] of Object.entries(values)) {
    const field = page.locator(`dialog.form [name="${name}"]`).first();
    await field.evaluate((it) => it.closest("details")?.toggleAttribute("open", true));
    if (await field.evaluate((it) => it.tagName === "SELECT")) await field.selectOption(value);
    else await field.fill(value);
  }
}

/** Confirms the dialog with the differences, once it shows this line. @type {(page: Page, line: string) => Promise<void>} */
async function apply(page, line) {
  await sees(page, ".diff .line", line);
  await press(page, "Apply");
  await page.locator("dialog").first().waitFor({ state: "detached" });
}

/** @type {(page: Page, line: string) => Promise<void>} */
const save = async (page, line) => (await press(page, "Review…"), apply(page, line));

/** Waits for the refusal of invalid input, which is then no fault. @type {(page: Page, words: string) => Promise<void>} */
async function seesRefusal(page, words) {
  await sees(page, "dialog .note", words);
  assert.match(complaints.pop() ?? "", /: 400$/);
}

/** @type {(node: Stage["nodes"][0], path: string, body: object) => Promise<void>} */
async function post(node, path, body) {
  const request = { method: "POST", headers: { "Content-Type": "application/json" }, body: JSON.stringify(body) };
  assert((await fetch(`${node.url}api/v1/${path}`, request)).ok, path);
}

async function startService() {
  /** @type {string[]} */
  const bodies = [];
  const server = createServer(async (request, answer) => {
    bodies.push(await text(request).catch(() => ""));
    answer.writeHead(200, { "Content-Type": "application/json" }).end('{"result": "ignore"}');
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  const { port } = /** @type {import("node:net").AddressInfo} */ (server.address());
  return { bodies, port, close: () => (server.closeAllConnections(), server.close()) };
}

/** @param {Stage} stage */
export async function checkBridgeForms({ page, nodes, photograph }) {
  const service = await startService();
  await post(nodes[1], "publish", { topic: "yard/probe", payload: '{"temp": 21.5}', retain: true, qos: 1 });
  await visit(page, "bridges");
  await press(page, "Add a webhook…");
  const url = `http://127.0.0.1:${service.port}/in`;
  await fill(page, {
    name: "yard",
    url,
    source: "yard/#",
    body: "celsius = ${json.temp}",
    password: "hush",
    user: "u",
  });
  await press(page, "Test connection");
  await sees(page, "dialog [role=status]", `127.0.0.1:${service.port}`);
  await press(page, "Preview");
  await sees(page, "dialog .payload", '{"celsius":21.5}');
  await audit(page);
  await photograph("form-webhook");
  await press(page, "Review…");
  await sees(page, ".diff ins", "webhook.yard.source");
  assert(!(await page.locator(".diff").innerText()).includes("hush"));
  await photograph("form-diff");
  await apply(page, "webhook.yard.url");
  await sees(page, ".bridge .facts", `127.0.0.1:${service.port}`);
  await post(nodes[2], "publish", { topic: "yard/probe", payload: '{"temp": 22}', qos: 1 });
  await until("the webhook gets the message", () => service.bodies.includes('{"celsius":22}'));
  await photograph("bridges-managed");

  await press(page, "Edit…");
  await fill(page, { url: "http://127.0.0.1:1/in" });
  await press(page, "Review…");
  await seesRefusal(page, "its secrets must be entered again");
  await fill(page, { url, timeout: "7s" });
  await save(page, 'webhook.yard.timeout = "7s"');
  await visit(page, "why", { topic: "yard/probe" });
  await sees(page, ".hint", "Bridges that receive it, unless their condition is false: yard");
  await visit(page, "clients", { find: "$bridge/yard" });
  await sees(page, ".client-rows small", "queue of the bridge or stream yard");

  await visit(page, "bridges");
  await press(page, "Add a bridge…");
  await fill(page, { name: "hub", type: "kafka" });
  assert(await page.locator("dialog [name=client_id]").isHidden());
  await fill(page, {
    type: "mqtt",
    servers: `mqtt://127.0.0.1:${nodes[0].mqttPort}`,
    client_id: "hub",
    source: "yard/#",
  });
  await fill(page, { target: "hub/${topic}" });
  await press(page, "Test connection");
  await sees(page, "dialog [role=status]", "login");
  await photograph("form-bridge");
  await page.setViewportSize(PHONE);
  await audit(page);
  await page.setViewportSize(DESKTOP);
  await save(page, 'bridge.hub.out.0.target = "hub/${topic}"');
  await sees(page, "h1", "2 bridges are connected.");

  await visit(page, "settings");
  await sees(page, "[aria-label=History] td", "set bridge.hub");
  await photograph("settings-history");
  await press(page, "Undo…");
  await apply(page, "bridge.hub.type");
  await sees(page, "[aria-label=History] td", "rollback");
  await press(page, "Remove…");
  await apply(page, "webhook.yard.url");
  for (const name of ["hub", "yard"]) await post(nodes[0], `bridges/${name}/purge`, {});
  await fetch(`${nodes[0].url}api/v1/clients/hub?session=true`, { method: "DELETE" });
  await until("the queues are gone", async () => (await nodes[0].get("bridges")).bridges.length === 0);
  await post(nodes[1], "publish", { topic: "yard/probe", payload: "", retain: true, qos: 1 });
  service.close();
}

/** @param {Stage} stage */
export async function checkOtherForms({ page, nodes, photograph }) {
  await visit(page, "streams");
  await press(page, "Add a stream…");
  await fill(page, { name: "yard", source: "yard/#", max_age: "soon" });
  await press(page, "Review…");
  await seesRefusal(page, "max_age");
  await fill(page, { max_age: "2h" });
  await photograph("form-stream");
  await save(page, 'stream.yard.max_age = "2h"');
  await post(nodes[1], "publish", { topic: "yard/gate", payload: "open", qos: 1 });
  await sees(page, "h1", "1 stream stores 1 message.");
  await audit(page);
  await photograph("streams-managed");
  await press(page, "Remove…");
  await apply(page, "stream.yard.source");
  await sees(page, ".bridge", "No node has this stream any more.");
  await confirm(page, "Purge…");
  await sees(page, "h1", "No stream is set up.");

  const service = await startService();
  await visit(page, "access", { tab: "sources" });
  await press(page, "Add a source…");
  await fill(page, { name: "portal", type: "http", url: `http://127.0.0.1:${service.port}/login` });
  await press(page, "Test connection");
  await until("the source is asked", () => service.bodies.length > 0);
  await sees(page, "dialog [role=status]", "request");
  await photograph("form-source");
  await save(page, "auth.source.portal.url");
  await sees(page, "h1", "1 auth source is configured.");
  await press(page, "Remove…");
  await apply(page, "auth.source.portal.url");
  service.close();

  await visit(page, "settings");
  const limit = async () => (await nodes[2].get("config/export")).toml;
  await press(page, "Edit the limits…");
  await fill(page, { max_message_rate: "9000" });
  await photograph("form-limits");
  await save(page, "mqtt.max_message_rate = 9000");
  assert.match(await limit(), /max_message_rate = 9000/);
  await press(page, "Edit the limits…");
  await fill(page, { max_message_rate: "" });
  await save(page, "mqtt.max_message_rate = 9000");
  assert.equal(await limit(), "");

  await visit(page, "clients");
  await page.getByRole("link", { name: "Queued" }).click();
  await sees(page, "th [aria-current=true]", "Queued");
  await sees(page, "[aria-label='Busiest clients'] td", "Limit…");
  await audit(page);
  await photograph("clients-busiest");
  await press(page, "Limit…");
  await fill(page, { max_message_rate: "5000" });
  await photograph("form-rate-limit");
  await save(page, "max_message_rate = 5000");
  await post(nodes[0], "config/rollback", {});
}

/** @param {Stage} stage */
export async function checkUserUpload({ page, nodes, photograph }) {
  const upload = async (/** @type {Buffer} */ buffer) => {
    await page.getByLabel("File").setInputFiles({ name: "users.csv", mimeType: "text/csv", buffer });
    await press(page, "Check the file");
  };
  await visit(page, "access", { tab: "users" });
  await press(page, "Import…");
  await upload(Buffer.from('username,password\nfern,"open\n'));
  await seesRefusal(page, "sers.csv:2: a quote is not closed");
  await photograph("form-users");
  await upload(Buffer.from("\ufeffusername;password\r\nfern;grün und nass\r\nmoss;a second one\r\n", "utf16le"));
  await sees(page, "dialog h2", "Import 2 users?");
  await press(page, "Import");
  await sees(page, "td", "moss");
  const headers = { "Content-Type": "application/json" };
  const body = JSON.stringify({ user: "fern", password: "grün und nass" });
  const trial = await (await fetch(`${nodes[2].url}api/v1/auth/try`, { method: "POST", headers, body })).json();
  assert.equal(trial.user, "fern");
  await page.keyboard.press("Escape");
  for (const name of ["fern", "moss"]) await fetch(`${nodes[0].url}api/v1/users?name=${name}`, { method: "DELETE" });
}
