// Tests the message pages: formats, filters, downloads, resending, and the list on a phone.
"use strict";

const assert = require("node:assert/strict");
const fs = require("node:fs");
const { judge, shows, tool } = require("./visitor.js");

/** @typedef {import("playwright-core").Page} Page */

const MARKUP = "</textarea><script>alert(1)</script>";
const TRACE = "java.lang.IllegalStateException: no stock\n\tat shop.Stock.reserve(Stock.java:41)\n\tat shop.Till.sell(Till.java:17)";
const RECORDS = [
  { partition: 0, key: 3990, value: { city: "Zürich", total: 129.5, note: MARKUP }, headers: { source: "shop" } },
  { partition: 1, key: 3991, value: { city: "Graz", total: 240, lines: [{ item: "rope", count: 2 }] }, headers: { "dlq:trace": TRACE } },
  { partition: 1, key: 3992, value: { city: "Bozen", total: 8 } },
  { partition: 2, key: 3993, value: "089601120474656e741a020801", valueFormat: "hex" },
  {
    partition: 2,
    key: "",
    keyFormat: "text",
    value: `\none\r\ntwo\r${MARKUP}`,
    headers: [{ key: "a:b", value: null }, { key: "trace", value: "00ff0a", valueFormat: "hex" }, { key: "pad", value: " x\r\n\ny " }],
  },
];

/**
 * Follows a link or presses a button, and waits for the next page.
 * @param {Page} page
 * @param {"link" | "button"} role
 * @param {string} name
 */
async function press(page, role, name) {
  await Promise.all([page.waitForEvent("load"), page.getByRole(role, { name, exact: true }).click()]);
}

/** @param {Page} page */
async function searchAndDownload(page) {
  await page.goto("/topics/sales/messages");
  await page.getByText("More options").click();
  await page.getByLabel("Partitions").fill("0,1");
  await page.getByLabel("Key format").selectOption("int64");
  await page.getByLabel("Filter on fields").fill("total > 100");
  await press(page, "button", "Show");
  await shows(page, "The filter needs", "[role=alert]");
  await page.getByLabel("Filter on fields").fill("value.total > 100");
  await press(page, "button", "Show");
  assert.deepEqual((await page.locator("td.name").allInnerTexts()).sort(), ["3990 int64", "3991 int64"]);

  await page.setViewportSize({ width: 360, height: 740 });
  for (const cell of await page.locator("#messages td").all()) {
    const box = await cell.boundingBox();
    assert.ok(box && box.x + box.width <= 360, "a cell is off screen");
  }
  await page.locator("td summary", { hasText: "Graz" }).click();
  assert.match(await page.locator("td [open] dd").last().innerText(), /no stock\n\tat shop/);
  await judge(page);
  await page.getByText("More options").click();
  await judge(page, { wide: "filter", isWhole: true });

  const [file] = await Promise.all([page.waitForEvent("download"), page.getByText("Download the results").click()]);
  assert.equal(file.suggestedFilename(), "sales.jsonl");
  const expected = tool("consume sales --until-end --json --partition 0,1 --key-format int64 --filter value.total>100");
  assert.deepEqual(fs.readFileSync(await file.path(), "utf8").split("\n").sort(), expected.split("\n").sort());

  await page.goto("/topics/sales/messages/2/0");
  await page.getByLabel("Value format").selectOption("protobuf");
  await press(page, "button", "Decode");
  await shows(page, /"1": 150,\s+"2": "tent",\s+"3": \{/, "pre");
  await judge(page);
}

/** @param {Page} page */
async function resendAndEdit(page) {
  const readLast = () => ({ ...JSON.parse(tool("consume sales --partition 2 --tail 1 --json")), offset: 0, timestamp: 0 });
  const original = readLast();
  await page.goto("/topics/sales/messages/2/1");
  await press(page, "link", "Resend or edit");
  await press(page, "button", "Produce");
  await shows(page, "Offset 2 of partition 2");
  assert.deepEqual(readLast(), original);

  await page.goto("/topics/sales/messages/1/0?key_format=int64");
  await press(page, "link", "Resend or edit");
  await judge(page, { wide: "resend", isWhole: true });
  await page.getByRole("textbox", { name: "Topic" }).fill("refunds");
  await page.getByRole("textbox", { name: "Value", exact: true }).fill('{"total":1}');
  const headerField = page.getByRole("textbox", { name: "Headers" });
  await headerField.fill((await headerField.inputValue()).replace("no stock", "retried"));
  await page.getByLabel("Key", { exact: true }).fill("seven");
  await press(page, "button", "Produce");
  await shows(page, "it is not a 64-bit integer", "[role=alert]");
  await page.getByLabel("Key", { exact: true }).fill("7");
  await press(page, "button", "Produce");
  await shows(page, "Message produced.");
  const { key, value, headers } = JSON.parse(tool("consume refunds --until-end --json --key-format int64"));
  assert.deepEqual([key, value, headers], [7, { total: 1 }, [{ key: "dlq:trace", value: TRACE.replace("no stock", "retried") }]]);
}

/** @param {Page} page */
async function messages(page) {
  for (const topic of ["sales", "refunds"]) tool(`topics --create --topic ${topic} --partitions 3`);
  tool("produce sales --json --key-format int64", RECORDS.map((record) => JSON.stringify(record)).join("\n"));
  await searchAndDownload(page);
  await resendAndEdit(page);
  tool("topics --delete --topic sales|refunds");
}

module.exports = { messages };
