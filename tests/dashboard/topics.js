// The checks of the page Topics.

import assert from "node:assert/strict";

import { difference } from "../../src/dashboard/core/difference.js";
import { confirm, sees, visit } from "./browser.js";
import { Client } from "./client.js";
import { CLIMATE, retainAll } from "./greenhouse.js";
import { until } from "./nodes.js";

/** @import { Stage } from "./drive.js" */

/** @type {Record<string, (stage: Stage) => Promise<void>>} */
export const TOPIC_CHECKS = {
  async "differences keep the most lines"() {
    const signs = { kept: "", removed: "-", added: "+" };
    for (const [before, after, expected] of [
      ["abcde", "axcye", "a-b+xc-d+ye"],
      ["abc", "bcd", "-abc+d"],
      ["aa", "a", "a-a"],
      ["", "a", "+a"],
    ]) {
      const [old, fresh] = [before, after].map((word) => [...word].map((text) => ({ text })));
      assert.equal(
        difference(old, fresh)
          .map(({ line, change }) => signs[change] + line.text)
          .join(""),
        expected,
      );
    }
  },

  async "a topic without a retained message has a history with differences, charts and properties"({
    page,
    nodes,
    cast,
    photograph,
  }) {
    const topic = "well/North/pump";
    await visit(page, "topics", { topic });
    await sees(page, ".title", `${topic}This topic has no retained message.`);
    cast.panel.publish(topic, '{"bar":2.1,"litres":40,"state":"on"}');
    await sees(page, ".history", "1 message");
    await page.getByRole("button", { name: "Publish…" }).click();
    assert.equal(await page.getByLabel("Retain it").isChecked(), false);
    await page.getByRole("textbox", { name: "Payload" }).fill('{"bar":2.4,"litres":40,"state":"on"}');
    await page.locator("summary").click();
    await page.getByLabel("Content Type").fill("application/json");
    await page.getByLabel("User Properties").fill("site=north=1");
    await photograph("publish");
    await page.locator("dialog button.main").click();
    await sees(page, ".history .row", "bar: 2.1 → 2.4");
    await sees(page, ".properties", /not retained.*application\/json.*site = north=1/);
    assert.deepEqual(await page.locator(".payload :is(del, ins)").allTextContents(), [
      '  "bar": 2.1,',
      '  "bar": 2.4,',
    ]);
    assert.deepEqual((await nodes[0].get("retained?filter=well/%23")).retained, []);

    await page.getByTitle("Chart litres").click();
    for (const caption of ["bar2.4", "litres40"]) await sees(page, "figure:has(canvas)", caption);
    await sees(page, "[aria-selected=true]", '{"bar":2.4');
    await photograph("topic-properties");
    await page.locator(".history .row").last().click();
    await sees(page, ".properties", "panel-hall at heron");
    await page.getByLabel("Topic or filter").fill("nORTH/p");
    await sees(page, ".tree-head", "1 topic found");
    await sees(page, "[role=treeitem] strong", "North/p");

    await visit(page, "topics", { topic: CLIMATE, plot: "c,min" });
    await page.reload();
    await sees(page, "figure:has(canvas)", "min17.8");
    await sees(page, "[aria-selected=true] .rate", "/s");
    await photograph("topic-charts", 10);
    await visit(page, "topics", { find: "BED/01" });
    await sees(page, "[role=treeitem]", "glass/1/bed/01/000");
    await photograph("topic-search");
  },

  async "a stream gives the history from before anybody looked, and no message twice"({
    page,
    nodes,
    all,
    photograph,
  }) {
    const node = all.start("archive", { rest: '[[stream]]\nname = "levels"\nsource = "tank/#"' });
    await node.ready();
    await until("the stream runs", async () => (await node.get("streams")).streams[0].node);
    const gauge = new Client("gauge", () => node.mqttPort);
    await until("the client is connected", () => gauge.isReady);
    const report = async (/** @type {string} */ level) => {
      gauge.publish("tank/level", level, { qos: 1 });
      await until(
        "the stream has it",
        async () => (await node.get("stream-messages?topic=tank/level")).messages.at(-1).payload === level,
      );
    };
    await report("70");
    await node.get("topics");
    await report("64");
    await page.goto(`${node.url}#/topics?topic=tank/level`);
    await sees(page, ".history", "from the stream levels");
    await report("61");
    await sees(page, ".payload ins", "61");
    assert.deepEqual(await page.locator(".history .grow").allTextContents(), ["61", "64", "70"]);
    await photograph("topic-stream");
    await page.goto(nodes[0].url);
    gauge.leave();
    node.process.kill();
  },

  async "a retained branch is counted, and removed on all nodes"({ page, nodes, cast, isThorough, photograph }) {
    const below = Array.from({ length: isThorough ? 4999 : 2 }, (_, index) => `old/${index}/state`);
    await retainAll(cast.panel, ["old", "older", ...below]);
    await visit(page, "topics", { topic: "old" });
    await page.getByRole("button", { name: "Remove subtree…" }).click();
    await sees(page, "dialog h2", isThorough ? /Remove 5\s000 retained/ : "Remove 3 retained messages?");
    await photograph("topic-branch");
    await page.getByRole("button", { name: "Cancel" }).click();
    await page.locator("dialog").waitFor({ state: "detached" });
    assert.equal((await nodes[0].get("retained/tree?under=old")).topics, below.length);
    await confirm(page, "Remove subtree…");
    await until("no node has the branch", async () => {
      const { retained, unreachable } = await nodes[1].get("retained?filter=old/%23");
      return retained.length + unreachable.length === 0;
    });
    await page.getByLabel("Topic or filter").fill("old*");
    await sees(page, ".tree-head", /^1 topic found/);
    await sees(page, "[role=treeitem]", "older");
  },
};
