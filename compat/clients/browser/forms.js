// Tests what only a browser does to a form: double clicks, paging with typed values, and an expanded row in the live view.
"use strict";

const assert = require("node:assert/strict");
const { judge, shows, tool } = require("./visitor.js");

/** @typedef {import("playwright-core").Page} Page */

/**
 * Submits a form twice. The delay lets the first request reach the broker before the browser drops it.
 * @param {Page} page
 * @param {string} name
 */
async function doubleClick(page, name) {
  const button = page.getByRole("button", { name, exact: true });
  const clicks = button.evaluate((/** @type {HTMLElement} */ element) => {
    element.click();
    setTimeout(() => element.click(), 5);
  });
  await Promise.all([page.waitForEvent("load"), clicks]);
}

/** @param {Page} page */
async function submitTwice(page) {
  await page.goto("/topics/forms/produce");
  await page.getByRole("textbox", { name: "Value", exact: true }).fill("once");
  await page.getByLabel("Partition", { exact: true }).fill("0");
  await doubleClick(page, "Produce");
  await shows(page, "Message produced.");
  assert.equal(tool("consume forms --until-end"), "once\n");

  await page.goto("/users/new");
  await page.getByLabel("Name", { exact: true }).fill("twice");
  for (const label of ["New password", "Repeat the password"]) await page.getByLabel(label).fill("secret");
  await doubleClick(page, "Create the user");
  await shows(page, "User created.");
  tool("user delete twice");
}

/** @param {Page} page */
async function resetOffsetsOnTwoPages(page) {
  tool("consumer-groups --group forms --topic forms --reset-offsets --to-earliest --execute");
  await page.goto("/group/offsets?id=forms&topic=forms");
  await page.getByLabel("New offset for partition 0", { exact: true }).fill("1");
  await Promise.all([page.waitForEvent("load"), page.getByRole("button", { name: "Next" }).click()]);
  await judge(page);
  await Promise.all([page.waitForEvent("load"), page.getByLabel("New offset for partition 100").press("Enter")]);
  await shows(page, "The group will skip 1 record");
  await doubleClick(page, "Apply these offsets");
  await shows(page, "Offsets reset.");
  tool("group delete forms");
}

/** @param {Page} page */
async function expandLiveRow(page) {
  await page.goto("/topics/forms/messages?follow=1");
  tool("produce forms", "first");
  const row = page.locator("td summary", { hasText: "first" });
  await row.click();
  tool("produce forms", "second");
  for (let updates = 0; updates < 3; updates++) await page.waitForResponse(/follow=1/);
  assert.equal(await page.locator("#messages tbody tr").count(), 1);
  await row.click();
  await shows(page, "second");
}

/** @param {Page} page */
async function forms(page) {
  tool("topic create forms --partitions 101");
  for (const step of [submitTwice, resetOffsetsOnTwoPages, expandLiveRow]) await step(page);
  await page.goto("/");
  tool("topic delete forms");
}

module.exports = { forms };
