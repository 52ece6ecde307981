// The checks of the dashboard, in the order in which they run. Later ones change the flock.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer, request } from "node:http";
import { checkBridges } from "./bridges.js";
import { checkBridgeForms, checkOtherForms, checkUserUpload } from "./forms.js";
import { DESKTOP, PHONE, audit, confirm, openTab, sees, visit } from "./browser.js";
import { CLIMATE, HOSTILE, HOSTILE_TOPIC, SCENE } from "./greenhouse.js";
import { until } from "./nodes.js";
import { OPERATION_CHECKS } from "./operations.js";
import { TOPIC_CHECKS } from "./topics.js";

/** @import { Stage } from "./drive.js" */

/** Each page with an address that fills it, and an element and text that show that it is filled. @type {[string, Record<string, string>, string, string | RegExp][]} */
export const VIEWS = [
  ["flock", {}, ".readout", /connected\d/],
  ["node", { node: "wren" }, "h1", /wren is live/],
  ["clients", { find: "lamp-3", client: "lamp-3-07" }, "td", "glass/3/lamp/07/set"],
  ["topics", { topic: CLIMATE, live: "glass/3/#" }, "[aria-selected=true]", "temperature"],
  ["why", { topic: SCENE, from: "panel-hall", client: "lamp-2-07" }, ".below:has(.levels) td", /sent to \d/],
  ["subscriptions", { client: "l" }, "td", "$share/log/glass/+/lamp/all/#"],
  ["bridges", {}, "h1", "No bridge is set up."],
  ["streams", {}, "h1", "No stream is set up."],
  ["alarms", {}, "td", "heron"],
  ["traces", {}, "h1", /trace is running/],
  ["access", { tab: "bans" }, "h1", /There are no bans/],
  ["settings", { show: "set" }, "td", "mqtt.max_queue"],
  ["nodes", {}, ".node-rows", /CPU[\d.]+ %/],
];

/** @type {Record<string, (stage: Stage) => Promise<void>>} */
export const CHECKS = {
  async "the overview shows all nodes and a moving chart"({ page, nodes }) {
    await visit(page, "flock");
    await sees(page, "h1", `All ${nodes.length} nodes live.`);
    assert.equal(await page.locator(".swarms a").count(), nodes.length);
    await sees(page, ".readout", /received[1-9]/);
    const drawing = () =>
      page
        .locator(".plot canvas")
        .first()
        .evaluate((/** @type {HTMLCanvasElement} */ canvas) => canvas.toDataURL());
    const before = await drawing();
    await until("the chart moves", async () => (await drawing()) !== before);
    await page.locator(".plots").focus();
    await page.keyboard.press("ArrowLeft");
    await sees(page, ".readout h2", /\d\d:\d\d:\d\d/);
    await page.keyboard.press("Escape");
    await page.keyboard.press("v");
    await page.waitForURL(/tables=1/);
    await page.getByLabel("Time span").selectOption("24h");
    await sees(page, ".readout", /refused in 1\sd/);
  },

  async "every page is filled and accessible, in light and dark and on a phone"({ page, isThorough }) {
    for (const [index, [view, parameters, selector, text]] of VIEWS.entries()) {
      await visit(page, view, parameters);
      await sees(page, selector, text);
      for (const isPhone of isThorough ? [true, false] : [index % 2 === 1]) {
        await page.setViewportSize(isPhone ? PHONE : DESKTOP);
        await page.emulateMedia({ colorScheme: isPhone ? "dark" : "light" });
        await page.locator(`html[data-theme=${isPhone ? "dark" : "light"}]`).waitFor();
        // A picture follows a new width in the next frames.
        await page.waitForFunction(() => document.documentElement.scrollWidth <= innerWidth);
        await audit(page);
      }
      await page.setViewportSize(DESKTOP);
    }
  },

  async "the tabs of the Clients page filter by state"({ page }) {
    await visit(page, "clients");
    for (const title of ["Offline", "Connected"]) {
      await page.getByRole("link", { name: new RegExp(`^${title} \\d`) }).click();
      await sees(page, ".rows li:first-child .sr", title.toLowerCase());
    }
  },

  async "the keyboard finds a client in two steps, and its link restores the view"({ page }) {
    await page.locator("main").focus();
    for (const key of "gc") await page.keyboard.press(key);
    await page.getByLabel("Find a client", { exact: true }).fill("lamp-3-0");
    await sees(page, ".search span", /^1 of/);
    await page.keyboard.press("ArrowDown");
    await page.keyboard.press("Enter");
    await sees(page, "h1", /^lamp-3-07 is/);
    await page.reload();
    await sees(page, "h1", /^lamp-3-07 is/);
    assert.equal(await page.getByLabel("Find a client", { exact: true }).inputValue(), "lamp-3-0");
    await page.keyboard.press("Escape");
    await sees(page, "h1", "1 client with lamp-3-0");
    await page.keyboard.press("?");
    await sees(page, "dialog", "Find a client, topic or node");
    await page.keyboard.press("Escape");
    await page.locator("dialog").waitFor({ state: "detached" });
    await page.keyboard.press("/");
    await page.keyboard.type("logger-b");
    await page.keyboard.press("Enter");
    await sees(page, "h1", /^logger-b is connected/);
  },

  "a bridge shows its backlog, error and dead letters, and takes orders": checkBridges,

  "forms add, test, preview and change bridges, and the history undoes that": checkBridgeForms,

  "forms set streams, identity sources and limits": checkOtherForms,

  "a spreadsheet's file of users is uploaded": checkUserUpload,

  async "hostile names and payloads stay text"({ page }) {
    /** @type {[string, Record<string, string>, string, string][]} */
    const views = [
      ["clients", { find: "<img", client: HOSTILE }, "h1", `${HOSTILE} is connected`],
      ["topics", { topic: HOSTILE_TOPIC }, ".payload", '"exact": 12345678901234567890'],
      ["why", { topic: HOSTILE_TOPIC, from: HOSTILE }, ".fate", HOSTILE],
      ["sharing", { client: HOSTILE.slice(0, 30) }, "td", HOSTILE_TOPIC],
      ["node", { node: HOSTILE }, "h1", HOSTILE],
    ];
    for (const [view, parameters, selector, text] of views) {
      await visit(page, view, parameters);
      await sees(page, selector, text);
      assert.equal(await page.locator("img, [onerror]").count(), 0, view);
    }
    assert.equal(await page.evaluate("window.broken"), undefined);
  },

  async "the tree opens by keys and in ranges, and shows bytes and broken JSON as they are"({ page, topics }) {
    await visit(page, "topics");
    await sees(page, "h1", /have a retained message/);
    const counted = Number((await page.locator("h1").innerText()).split(".")[1].replace(/\D/g, ""));
    assert(counted >= topics, `${counted} topics are shown`);
    await page.getByRole("treeitem", { name: "boiler" }).focus();
    await page.keyboard.press("ArrowRight");
    await sees(page, "[role=treeitem]", "41.8");
    await page.keyboard.press("ArrowDown");
    await page.keyboard.press("Enter");
    await sees(page, "h1", "boiler/flow");
    await visit(page, "topics", { topic: "glass/1/bed/00/000" });
    await page.getByRole("treeitem", { name: "100 to 124" }).click();
    await sees(page, "[role=treeitem] code", /^124$/);
    await visit(page, "topics", { topic: "glass/3/camera/1/frame" });
    await sees(page, ".payload", "ff d8 ff e0");
    await visit(page, "topics", { topic: "glass/3/vent/2/set", find: "glass/3/vent/#" });
    await sees(page, ".payload", '{"open":0.35');
    await sees(page, "[role=treeitem]", "glass/3/vent/2/set");
  },

  async "a published message arrives, is seen live, and can be removed"({ page, cast }) {
    await visit(page, "topics", { topic: "hello/world" });
    await sees(page, ".live-head", /match/);
    await confirm(page, "Publish…", { Payload: "first" });
    await until("the subscriber has it", () => cast.wall.lastTopic === "hello/world");
    // A stream that reconnects at this moment misses a message.
    await until("it is seen live", async () => {
      cast.panel.publish("hello/world", '{"c":7}', { retain: true });
      return page.locator(".live-rows td", { hasText: '{"c":7}' }).count();
    });
    await confirm(page, "Remove…");
    await sees(page, ".hint", "This topic has no retained message.");
  },

  ...TOPIC_CHECKS,
  ...OPERATION_CHECKS,

  async "Delivery shows each outcome, now and from the black box"({ page, cast }) {
    await visit(page, "why", { topic: SCENE, from: "panel-hall", client: "lamp-2-07" });
    await sees(page, "h1", /lamp-3-13 does not: its queue is full/);
    for (const fate of [/wall-panel-1sent/, /lamp-3-07queued/, /lamp-3-13droppedqueue_full/, /logger-.skipped/])
      await sees(page, ".fate", fate);
    await sees(page, ".levels .parts", /^Set$/);
    cast.panel.publish(SCENE, "night", { qos: 1 });
    await page.getByRole("table", { name: "Past messages" }).getByRole("link").first().click();
    await sees(page, ".fate", /wall-panel-1delivered/);
    await sees(page, ".fate", /lamp-3-13droppedqueue_full/);
  },

  async "a client is traced, disconnected and banned"({ page, cast: { hostile, panel } }) {
    await visit(page, "clients", { client: HOSTILE });
    await page.getByRole("button", { name: "Trace for 5 min" }).click();
    await sees(page, "h1", /steps? of/);
    panel.publish(HOSTILE_TOPIC, "traced", { qos: 1 });
    await sees(page, "td", "PUBLISH out");
    await page.getByRole("button", { name: "Stop" }).click();
    await sees(page, ".hint", "The trace has ended.");

    await visit(page, "clients", { client: HOSTILE });
    const connections = hostile.accepted;
    await confirm(page, "Disconnect…");
    await until("the client has connected again", () => hostile.accepted > connections);
    await confirm(page, "Ban…", { Reason: HOSTILE });
    await until("the client is refused", () => hostile.answer === 5);
    await sees(page, ".note", /Last refusal: .*banned/);
    await visit(page, "access", { tab: "bans" });
    await sees(page, "td", `client:${HOSTILE}`);
    await confirm(page, "Lift…");
    await until("the client is let in", () => hostile.isReady);
  },

  async "log levels, users, rules and keys change on all nodes"({ page, nodes }) {
    const last = nodes[nodes.length - 1];
    await visit(page, "settings");
    await sees(page, "h1", "The nodes differ in cluster.drain_rate.");
    await page.getByRole("button", { name: "Change level…" }).click();
    await page.getByRole("combobox", { name: "Level" }).selectOption("warn");
    await page.getByRole("button", { name: "Set level" }).click();
    await until(
      "the level holds",
      async () => (await last.get("log?scope=node")).nodes[0].overrides[0].level === "warn",
    );
    await confirm(page, "Reset…");
    /** @type {[string, string, Record<string, string>, string][]} */
    const entries = [
      ["rules", "Add a rule…", { "Topic filter": "secret/#" }, "secret/#"],
      ["keys", "Create a key…", { Name: "grafana" }, "grafana"],
      ["users", "Add a user…", { Name: "fin", Password: "a long password" }, "fin"],
    ];
    for (const [tab, button, values, shown] of entries) {
      await visit(page, "access", { tab });
      await confirm(page, button, values);
      await sees(page, "td", shown);
      await until(`the ${tab} have spread`, async () => (await last.get(tab))[tab].length === 1);
      if (tab === "keys") await sees(page, "dialog", "flockmq-key-");
      await page.keyboard.press("Escape");
      await confirm(page, "Remove…");
      await until(`the ${tab} are gone`, async () => (await last.get(tab))[tab].length === 0);
      await page.keyboard.press("Escape");
    }
  },

  async "a shadowed rule is named, and imported rules are paged and found"({ page, nodes }) {
    const giveAll = async (/** @type {object[]} */ rules) => {
      const sets = Array.from({ length: 250 }, (_, n) => ({ user: `meter-${1000 + n}`, rules }));
      const [headers, body] = [{ "content-type": "application/json" }, JSON.stringify({ users: [], rule_sets: sets })];
      assert((await fetch(`${nodes[0].url}api/v1/users/import`, { method: "POST", headers, body })).ok);
    };
    await giveAll([{ permission: "allow", topic: ["plant/#"] }]);
    await visit(page, "access", { tab: "rules" });
    await sees(page, "h1", "250 ACL rules are managed here.");
    await page.getByRole("link", { name: "Next page ›" }).click();
    await sees(page, "td", "user:meter-1249");
    await confirm(page, "Add a rule…", { "Topic filter": "plant/payroll/#", User: "meter-1007" });
    await sees(page, "dialog", "Rule user:meter-1007 (allow all plant/#, user meter-1007; priority 50) comes first");
    await page.keyboard.press("Escape");
    await giveAll([]);
    await visit(page, "access", { tab: "rules", find: "meter-1007" });
    await sees(page, "h1", "1 ACL rule is managed here.");
    await confirm(page, "Remove…");
    await page.keyboard.press("Escape");
  },

  async "identity sources are listed, tried and refreshed"({ all, page, nodes, photograph }) {
    const acl = [{ permission: "allow", action: "publish", topic: "plant/${username}/#" }];
    const service = createServer((asked, answer) =>
      answer
        .writeHead(asked.url === "/old" ? 502 : 200)
        .end(JSON.stringify({ result: "allow", groups: ["<b>ops</b>"], acl })),
    );
    await once(service.listen(0, "127.0.0.1"), "listening");
    const { port } = /** @type {import("node:net").AddressInfo} */ (service.address());
    const source = (/** @type {string} */ name) =>
      `[[auth.source]]\ntype = "http"\nname = "${name}"\nurl = "http://127.0.0.1:${port}/${name}"\non_error = "ignore"\n`;
    const node = all.start("gate", { rest: source("old") + source("accounts") });
    await node.ready();
    await page.goto(`${node.url}#/access?tab=sources`);
    await sees(page, "h1", "2 auth sources are configured.");
    await confirm(page, "Test a login…", { User: "fin", "Password or token": "feather", Topic: "plant/fin/flow" });
    await sees(page, "dialog", /login is allowed.*accounts.*<b>ops<\/b>.*publish is allowed/);
    await photograph("sources-trial");
    await page.keyboard.press("Escape");
    await sees(page, "td", "the status is 502");
    await audit(page);
    await photograph("sources");
    await confirm(page, "Refresh…");
    assert.equal((await node.get("auth/status")).nodes[0].sources[1].cached, 0);
    await page.goto(nodes[0].url);
    node.process.kill();
    service.close();
  },

  async "a node dies, and its clients are seen at the others"({ page, nodes, photograph }) {
    const doomed = nodes[2];
    const watcher = await page.context().newPage();
    await watcher.goto(doomed.url);
    await sees(watcher, "h1", /nodes live/);
    await visit(page, "flock", { span: "2m" });
    await sees(page, "h1", `All ${nodes.length} nodes live.`);
    await photograph("flock-before", 70);
    doomed.process.kill("SIGKILL");
    await sees(watcher, ".banner", /plover does not respond.*Try heron/);
    await watcher.close();
    await sees(page, "h1", new RegExp(`${nodes.length - 1} of ${nodes.length} nodes live. All .*reconnected`));
    await sees(page, ".key", "that came from plover");
    await sees(page, "[aria-label=Events] td", "plover stops responding");
    await photograph("flock", 25);
    await visit(page, "alarms");
    await sees(page, ".alarm", /critical.*plover/);
    await visit(page, "clients");
    await sees(page, ".note", "plover did not respond, its clients are missing");
    await visit(page, "why", { topic: SCENE });
    await sees(page, "h1", "plover");
    await visit(page, "node", { node: "plover" });
    await confirm(page, "Forget it…");
    await sees(page, "h1", `All ${nodes.length - 1} nodes live.`);
  },

  async "a node joins, and another is drained"({ page, nodes, all, isThorough, photograph }) {
    const spare = all.start("dunlin", { cluster: "" });
    await spare.ready();
    await visit(page, "node", { node: "heron" });
    await confirm(page, "Join a node…", { "Its cluster address": spare.mesh });
    await sees(page, "h1", "dunlin is live");
    await visit(page, "node", { node: "wren" });
    await sees(page, "h1", "wren is live");
    await confirm(page, "Drain…");
    // A small node is drained before its progress can be seen.
    if (isThorough) await sees(page, ".progress", "Clients").then(() => photograph("drain"));
    await until("the drained node has stopped", () => nodes[1].process.exitCode === 0);
    await sees(page, "h1", "wren left");
    await visit(page, "flock");
    await sees(page, "[aria-label=Events] td", "wren drained");
  },

  async "behind a proxy and a login, a viewer changes nothing until it gives a token"({ browser, all }) {
    all.run(["passwd", "users", "val", "--role", "viewer"], "a long password\n");
    const token = all.run(["passwd", "users", "robot", "--role", "operator", "--token"]).trim();
    const node = all.start("alone", { http: 'users_file = "users"' });
    await node.ready();
    // The proxy adds a prefix, and replaces the header Host.
    const proxy = createServer((asked, answer) => {
      const target = new URL(asked.url?.replace(/^\/mqtt\//, "") ?? "", node.url);
      if (!asked.url?.startsWith("/mqtt/") || target.origin !== new URL(node.url).origin)
        return void answer.writeHead(500).end();
      const forwarded = request(
        target,
        { method: asked.method, headers: { ...asked.headers, host: target.host } },
        (reply) => {
          reply.pipe(answer.writeHead(reply.statusCode ?? 502, reply.headers));
        },
      );
      asked.pipe(forwarded.on("error", () => answer.destroy()));
    });
    await new Promise((listening) => proxy.listen(0, "127.0.0.1", () => listening(null)));
    const { port } = /** @type {import("node:net").AddressInfo} */ (proxy.address());
    const httpCredentials = { username: "val", password: "a long password" };
    const page = await openTab(browser, `http://127.0.0.1:${port}/mqtt/`, { httpCredentials, reducedMotion: "reduce" });
    await sees(page, "h1", "One standalone node, ready.");
    await visit(page, "clients");
    await sees(page, "h1", "No client is connected yet.");
    await visit(page, "topics");
    const publish = page.getByRole("button", { name: "Publish…" });
    assert.equal(await publish.getAttribute("aria-disabled"), "true");
    assert.match((await publish.getAttribute("title")) ?? "", /need the operator role/);
    await page.getByRole("button", { name: "More" }).click();
    await sees(page, "dialog", "Logged in as val");
    await page.getByRole("button", { name: "Use a token…" }).click();
    await page.getByLabel("Token", { exact: true }).fill("a-wrong-token");
    await page.keyboard.press("Enter");
    await sees(page, "dialog", "token is wrong");
    await page.getByLabel("Token", { exact: true }).fill(token);
    await Promise.all([page.waitForEvent("load"), page.keyboard.press("Enter")]);
    // The message is not retained, so the node must be counting topics before it comes.
    await sees(page, "h1", "a retained message");
    await confirm(page, "Publish…");
    await sees(page, "[role=treeitem]", "hello");
    await page.context().close();
  },
};
