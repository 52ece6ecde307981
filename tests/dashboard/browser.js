// Starts Chromium, and watches each tab for errors, breaches of the content policy and requests to other hosts.

import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { delimiter, join } from "node:path";
import axe from "axe-core";
import { chromium } from "playwright-core";
import { PATIENCE_MS } from "./nodes.js";

/** @import { Browser, BrowserContextOptions, Page } from "playwright-core" */

export const DESKTOP = { width: 1440, height: 900 };
export const PHONE = { width: 390, height: 844 };

/** The complaints of all tabs. @type {string[]} */
export const complaints = [];

export function launch() {
  const executablePath = (process.env.PATH ?? "")
    .split(delimiter)
    .map((folder) => join(folder, "chromium"))
    .find(existsSync);
  assert(executablePath, "chromium is not on PATH: run scripts/setup-tests");
  // The browser resolves no name, so it reaches nothing but the nodes.
  const args = [
    "--disable-gpu",
    "--disable-quic",
    "--no-proxy-server",
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
  ];
  return chromium.launch({ executablePath, args, timeout: PATIENCE_MS });
}

/**
 * @param {Browser} browser
 * @param {string} url
 * @param {BrowserContextOptions} [options]
 */
export async function openTab(browser, url, options) {
  const context = await browser.newContext({ viewport: DESKTOP, ...options });
  context.setDefaultTimeout(PATIENCE_MS);
  const page = await context.newPage();
  page.on("pageerror", (error) => complaints.push(`${page.url()}: ${error.stack}`));
  page.on("console", (message) => {
    // The browser logs each refused request, and some checks provoke one. A missing file is a fault.
    const isRefusal =
      message.text().startsWith("Failed to load resource") && message.location().url.includes("/api/v1/");
    if (["error", "warning"].includes(message.type()) && !isRefusal)
      complaints.push(`${page.url()}: ${message.text()}`);
  });
  page.on("response", (response) => {
    if ([400, 405, 415, 422, 500].includes(response.status()))
      complaints.push(`${response.url()}: ${response.status()}`);
  });
  page.on("request", (request) => {
    if (!/^(blob:)?http:\/\/([\w:-]+@)?127\.0\.0\.1:/.test(request.url()))
      complaints.push(`a request to ${request.url()}`);
  });
  await page.goto(url);
  return page;
}

/**
 * Opens a view without loading the page again.
 * @param {Page} page
 * @param {string} view
 * @param {Record<string, string>} [parameters]
 */
export const visit = (page, view, parameters = {}) =>
  page.evaluate((hash) => void (location.hash = hash), `#/${view}?${new URLSearchParams(parameters)}`);

/**
 * Waits until an element with this text is visible.
 * @param {Page} page
 * @param {string} selector
 * @param {string | RegExp} text
 */
export const sees = (page, selector, text) =>
  page.locator(selector, { hasText: text }).filter({ visible: true }).first().waitFor();

/**
 * Presses a button of the page, fills the dialog that it opens, and confirms.
 * @param {Page} page
 * @param {string} button
 * @param {Record<string, string>} [values] The text for the field with each label.
 */
export async function confirm(page, button, values = {}) {
  await page.getByRole("button", { name: button, exact: true }).first().click();
  const form = page.locator("dialog form");
  for (const [label, value] of Object.entries(values))
    await form.getByRole("textbox", { name: label, exact: true }).fill(value);
  await form.locator("button.main").click();
  await form.waitFor({ state: "detached" });
}

/**
 * Checks the view against the rules of axe-core, and that nothing is wider than the window.
 * @param {Page} page
 */
export async function audit(page) {
  if (!(await page.evaluate("'axe' in window"))) await page.evaluate(axe.source);
  /** @type {import("axe-core").AxeResults} */
  const { violations } = await page.evaluate("axe.run({ resultTypes: ['violations'], preload: false })");
  const found = violations.map(({ id, nodes }) => `${id}: ${nodes[0].html} ${nodes[0].failureSummary}`);
  assert.deepEqual(found, [], `${page.url()} is not accessible`);
  assert(await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth), `${page.url()} is too wide`);
  assert.doesNotMatch(await page.locator("body").innerText(), /\b(NaN|undefined)\b/, `${page.url()} lacks a value`);
}
