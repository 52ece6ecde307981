// The check of the page Bridges. It adds a web-hook to the running flock, and removes it again.

import assert from "node:assert/strict";
import { once } from "node:events";
import { readFileSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import { DESKTOP, PHONE, audit, confirm, sees, visit } from "./browser.js";
import { until } from "./nodes.js";

/** @param {import("./drive.js").Stage} stage */
export async function checkBridges({ all, page, nodes, photograph }) {
  const service = { status: 503, taken: new Set(), refused: new Set() };
  const server = createServer(async (request, answer) => {
    const body = await text(request).catch(() => "");
    const { payload } = JSON.parse(body || "{}");
    const status = service.refused.has(payload) ? 422 : service.status;
    if (body && status === 200) service.taken.add(payload);
    answer.writeHead(status).end();
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  const { port } = /** @type {import("node:net").AddressInfo} */ (server.address());
  const configure = (/** @type {string} */ webhook) => {
    for (const node of nodes) {
      const file = join(all.directory, `${node.name}.toml`);
      writeFileSync(file, readFileSync(file, "utf8").split("\n[[webhook]]")[0] + webhook);
      // The method of the child would mark it as killed, and the clients would avoid it.
      process.kill(Number(node.process.pid), "SIGHUP");
    }
  };
  const publish = async (/** @type {string} */ payload) => {
    const body = JSON.stringify({ topic: "orders", payload, qos: 1 });
    const headers = { "Content-Type": "application/json" };
    assert((await fetch(`${nodes[0].url}api/v1/publish`, { method: "POST", headers, body })).ok);
  };
  const bridge = async () => (await nodes[0].get("bridges")).bridges[0];

  await visit(page, "bridges");
  await sees(page, "button", "Add a webhook…");
  await photograph("bridges");
  configure(
    `\n[[webhook]]\nname = "shop"\nurl = "http://127.0.0.1:${port}/"\nsource = "orders"\nmax_retry_delay = "1s"`,
  );
  await until("all nodes have the web-hook", async () => {
    const { nodes: configured, workers } = await bridge();
    return configured.length === nodes.length && workers.length === 1;
  });
  for (const payload of ["seeds", "soil"]) await publish(payload);
  await sees(page, "h1", "shop is not connected. 2 messages are queued.");
  await sees(page, ".bridge .note", "HTTP 503");
  await photograph("bridges-backlog");
  await page.setViewportSize(PHONE);
  await audit(page);
  await page.setViewportSize(DESKTOP);

  await confirm(page, "Pause…");
  await sees(page, "h1", "shop is paused. 2 messages are queued.");
  await confirm(page, "Purge…");
  await sees(page, ".toast p", "2 messages were dropped");
  await publish("pots");
  const [before] = (await bridge()).workers;
  await confirm(page, "Move…");
  const [after] = (await bridge()).workers;
  assert.notEqual(after.node, before.node);
  await sees(page, ".bridge td", after.node);
  service.status = 200;
  await confirm(page, "Resume…");
  await until("the backlog arrives", () => service.taken.has("pots"));
  assert.deepEqual([...service.taken], ["pots"]);
  await sees(page, "h1", "1 bridge is connected.");

  service.refused = new Set(["<b>weeds</b>", "moss"]);
  const setAside = async (/** @type {string} */ payload) => {
    await publish(payload);
    await sees(page, "h1", "shop is not connected. 1 message is queued.");
    await confirm(page, "Skip…");
  };
  await setAside("<b>weeds</b>");
  await sees(page, "h1", "1 bridge is connected. 1 message is dead-lettered.");
  await sees(page, ".bridge td", "<b>weeds</b>");
  await sees(page, ".bridge td", "HTTP 422");
  await photograph("bridges-dead-letters");
  await page.setViewportSize(PHONE);
  await audit(page);
  await page.setViewportSize(DESKTOP);
  service.refused.delete("<b>weeds</b>");
  await confirm(page, "Retry…");
  await sees(page, ".toast p", "1 message is queued again");
  await until("the dead letter arrives", () => service.taken.has("<b>weeds</b>"));
  await setAside("moss");
  await confirm(page, "Discard…");
  await sees(page, ".toast p", "1 message was dropped");
  assert.equal((await bridge()).failed, 0);

  service.status = 503;
  await publish("twine");
  configure("");
  await sees(page, "h1", "shop is removed, but has a queue. 1 message is queued.");
  await confirm(page, "Purge…");
  await sees(page, "h1", "No bridge is set up.");
  server.close();
}
