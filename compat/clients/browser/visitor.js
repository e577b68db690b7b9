// A browser, the node's tools, and what is asked of every page that the walk comes to.
"use strict";

const assert = require("node:assert/strict");
const { execFileSync, spawn } = require("node:child_process");
const fs = require("node:fs");
const path = require("node:path");
const axe = require("axe-core");
const { chromium } = require("playwright-core");

const { KLAMM, BROKER, PICTURES } = process.env;
const WIDE = { width: 1280, height: 800 };
const PHONE = { width: 360, height: 740 };
const running = [];
process.on("exit", () => running.forEach((child) => child.kill("SIGKILL")));

const words = (command, more) => [...command.split(" "), ...more, "--bootstrap-server", BROKER];

// Runs a tool to its end; `more` are arguments that may hold blanks.
function tool(command, input = "", more = []) {
  return execFileSync(KLAMM, words(command, more), { input, stdio: "pipe" }).toString();
}

// Starts a tool that runs until the walk ends, or is killed.
function start(command, more = []) {
  const child = spawn(KLAMM, words(command, more), { stdio: ["pipe", "ignore", "ignore"] });
  running.push(child);
  return child;
}

function launch() {
  const found = process.env.PATH.split(":").map((directory) => path.join(directory, "chromium"));
  const args = ["--disable-gpu", "--disable-quic", "--disable-background-networking", "--disable-component-update"];
  return chromium.launch({ executablePath: found.find(fs.existsSync), args });
}

// A tab of its own. A script's error, a dialog, and whatever the page's policy has to block, end the walk.
async function open(browser, baseURL, options = {}) {
  const page = await (await browser.newContext({ baseURL, viewport: WIDE, ...options })).newPage();
  page.setDefaultTimeout(60000);
  page.on("pageerror", (error) => assert.fail(`${page.url()}: ${error}`));
  page.on("dialog", (dialog) => assert.fail(`${page.url()} has run a client's script: ${dialog.message()}`));
  page.on("console", (line) => assert.doesNotMatch(line.text(), /Content Security Policy/, page.url()));
  return page;
}

// Waits until the page says this: by itself if it is live, else at once.
async function shows(page, text, within = "main") {
  try {
    await page.locator(within).filter({ hasText: text }).first().waitFor();
  } catch {
    assert.fail(`${page.url()} does not show ${text} in ${within}:\n${await page.locator("body").innerText()}`);
  }
}

// The page as it is now, wide and light, then on a phone in the dark: nothing that axe-core objects to, and nothing wider than
// the screen. Keeps a picture of either if it is given a name.
async function judge(page, { wide, phone, isWhole } = {}) {
  await page.evaluate(axe.source);
  for (const [viewport, colorScheme, name] of [[PHONE, "dark", phone], [WIDE, "light", wide]]) {
    await page.setViewportSize(viewport);
    await page.emulateMedia({ colorScheme });
    const { violations } = await page.evaluate(() => window.axe.run({ resultTypes: ["violations"] }));
    const told = violations.map(({ id, nodes }) => `${id}: ${nodes[0].html.slice(0, 200)} ${nodes[0].failureSummary}`);
    assert.deepEqual(told, [], `${page.url()}, ${colorScheme}`);
    const width = await page.evaluate(() => document.documentElement.scrollWidth);
    assert.ok(width <= viewport.width, `${page.url()} is ${width} pixels wide`);
    if (name) {
      await page.screenshot({ path: path.join(PICTURES, `${name}.png`), fullPage: isWhole, caret: "initial" });
    }
  }
}

// Presses Tab until this has the focus.
async function tabTo(page, target) {
  for (let presses = 0; presses < 100; presses++) {
    await page.keyboard.press("Tab");
    if (await target.evaluate((element) => element === document.activeElement)) return;
  }
  assert.fail(`${target} cannot be reached by keyboard on ${page.url()}`);
}

module.exports = { judge, launch, open, shows, start, tabTo, tool };
