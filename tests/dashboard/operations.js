// The checks of the pages Clients and Nodes, and of the login.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { existsSync } from "node:fs";
import { join } from "node:path";

import { audit, confirm, openTab, sees, visit } from "./browser.js";
import { Client } from "./client.js";
import { SCENE } from "./greenhouse.js";
import { PATIENCE_MS, until } from "./nodes.js";

/** @import { Stage } from "./drive.js" */

/**
 * Saves an archive. A flock refuses a backup while a node is suspect, and the user then asks again.
 * @param {import("playwright-core").Page} page
 * @param {string} button
 * @param {string} path
 */
async function download(page, button, path) {
  /** @type {import("playwright-core").Download | undefined} */
  let file;
  page.once("download", (arrived) => (file = arrived));
  await page.getByRole("button", { name: button }).click();
  const press = () => /** @type {HTMLElement | null} */ (document.querySelector("dialog[open] .main:enabled"))?.click();
  await (await until("the file arrives", () => page.evaluate(press).then(() => file))).saveAs(path);
  await page.locator("dialog").waitFor({ state: "detached" });
}

/** @type {Record<string, (stage: Stage) => Promise<void>>} */
export const OPERATION_CHECKS = {
  async "a client is found by its address, shows its counters and Will, and is subscribed"({
    page,
    nodes,
    cast,
    photograph,
  }) {
    const [id, shown] = ["Valve\u202egpj.exe\u2028", String.raw`Valve\u{202e}gpj.exe\u{2028}`];
    const valve = new Client(id, () => nodes[0].mqttPort, { will: ["valve/state", "lost"], from: "127.0.0.77" });
    await until("the client is connected", () => valve.isReady);
    await visit(page, "clients", { find: "0.0.77" });
    await page.locator(".client-rows a", { hasText: `${shown}anonymous · 127.0.0.77:` }).click();
    await sees(page, "h1", `${shown} is connected`);
    await sees(page, ".will", /valve\/state.*lost/);
    await confirm(page, "Subscribe…", { "Topic filter": "valve/#" });
    valve.publish("valve/a\u202eb", "line\u202e", { qos: 1, retain: true });
    await until("the client gets its own message", () => valve.lastTopic === "valve/a\u202eb");
    await sees(page, ".counters", "Received1 (7 B)Sent1Dropped0");
    await sees(page, "td", "valve/#");
    await photograph("client-will");
    await confirm(page, "Remove…");
    await sees(page, ".hint", "No subscriptions.");
    assert.doesNotMatch(await page.locator("main").innerText(), /[\u202e\u2028]/);
    await visit(page, "topics", { topic: "valve/a\u202eb" });
    await sees(page, ".payload", String.raw`line\u{202e}`);
    await sees(page, "[role=treeitem]", String.raw`a\u{202e}b`);
    assert.doesNotMatch(await page.locator("main").innerText(), /[\u202e\u2028]/);
    await visit(page, "node", { node: "a\r\nb" });
    await sees(page, "h1", String.raw`a\r\nb`);

    await visit(page, "clients", { find: "LAMP-3-1", client: cast.away.id });
    await until("a drop is shown", () => {
      cast.panel.publish("glass/3/lamp/13/set", "on", { qos: 1 });
      return page.locator(".counters .note", { hasText: /\d+ queue full/ }).count();
    });
    await photograph("client-drops");
    await visit(page, "why", { topic: SCENE, from: "panel-hall" });
    await sees(page, ".fates > li:first-child .fate:first-child", /lamp-3-13dropped/);
  },

  async "the nodes show their resources, and their backup and bundle are downloaded"({ page, nodes, all, photograph }) {
    await visit(page, "nodes");
    for (const { name } of nodes)
      await sees(page, ".node-rows li", new RegExp(`${name}.*CPU[\\d.]+ %.*Memory[\\d.]+ [MG]B`));
    await sees(page, "td", `127.0.0.1:${nodes[1].mqttPort}`);
    await page.getByRole("button", { name: "Run the doctor" }).click();
    await sees(page, "dialog", "There is no data directory");
    await photograph("doctor");
    await page.keyboard.press("Escape");
    await download(page, "Support bundle…", join(all.directory, "bundle.tar.gz"));
    assert.match(
      execFileSync("tar", ["tzf", "bundle.tar.gz"], { cwd: all.directory, encoding: "utf8" }),
      /doctor\.json/,
    );
    await download(page, "Backup…", join(all.directory, "flock.backup"));

    const fresh = all.start("fresh", { top: 'data_dir = "fresh"' });
    await fresh.ready();
    all.run(["backup", "restore", "flock.backup", "--node", fresh.url]);
    assert.equal((await fresh.get("retained?filter=boiler/flow&payload=9")).retained[0].payload, "41.8");
    assert.equal((await fresh.get("clients/lamp-3-13")).clients[0].subscriptions, 2);
    await page.goto(`${fresh.url}#/nodes`);
    await sees(page, ".node-rows", /Disk.*free of/);
    await download(page, "Backup…", join(all.directory, "fresh.backup"));
    assert(!existsSync(join(all.directory, "fresh/archive.tmp")));
    await photograph("nodes-disk");
    await page.goto(nodes[0].url);
    fresh.process.kill();
  },

  async "a user logs out of the browser's dialog, and in and out with the form"({ browser, all, photograph }) {
    all.run(["passwd", "staff", "val", "--role", "viewer"], "a-long-password\n");
    all.run(["passwd", "staff", "ann", "--role", "operator"], "a lông password\n");
    const node = all.start("guarded", { http: 'users_file = "staff"' });
    await node.ready();
    const page = await openTab(browser, `${node.url.replace("//", "//val:a-long-password@")}#/nodes`);
    const logOut = async (/** @type {string} */ user) => {
      await sees(page, "h1", "1 node runs");
      await page.locator(".account", { hasText: user }).click();
      await page.getByRole("button", { name: "Log out" }).click();
      await sees(page, "h1", "Log in");
      // This path answers only if the browser sends the placeholder in place of the password.
      const probe = async (/** @type {number} */ ms) =>
        (await fetch("logout", { signal: AbortSignal.timeout(ms) })).status;
      assert.equal(await page.evaluate(probe, PATIENCE_MS), 200);
      assert.equal(await page.evaluate(() => sessionStorage.length), 0);
    };
    const logIn = async (/** @type {string} */ password) => {
      await page.getByLabel("Name").fill("ann");
      await page.getByLabel("Password").fill(password);
      await page.keyboard.press("Enter");
    };
    await logOut("val");
    await logIn("wrong");
    await sees(page, "[role=alert]", "password or token is wrong");
    await audit(page);
    await photograph("login", 0, page);
    await logIn("a lông password");
    await sees(page, "button:not([aria-disabled])", "Backup…");
    await logOut("ann");
    await page.context().close();
    node.process.kill();
  },
};
