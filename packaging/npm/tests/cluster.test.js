// Tests the installed package `@klamm/test` with a real client.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { test } from "node:test";

import { startKlamm } from "@klamm/test";
import { Consumer, Producer, stringDeserializers, stringSerializers } from "@platformatic/kafka";

/** Runs a module in a new process, and returns its output. */
function runModule(source, environment = process.env) {
  const options = { encoding: "utf8", env: environment, timeout: 60_000 };
  return execFileSync(process.execPath, ["--input-type=module", "--eval", source], options);
}

test("records survive the loss of each node", { timeout: 120_000 }, async () => {
  await using kafka = await startKlamm({ nodes: 3, topics: ["orders"] });
  const client = { clientId: "shop", bootstrapBrokers: kafka.brokers, retries: 20, retryDelay: 100 };
  for (const [index, end] of [kafka.kill, kafka.stop, kafka.kill].entries()) {
    await end(index + 1);
    await assert.rejects(fetch(kafka.schemaRegistryUrls[index]));
    const producer = new Producer({ ...client, serializers: stringSerializers });
    await producer.send({ messages: [{ topic: "orders", value: `${index + 1}` }] });
    await producer.close();
    await kafka.restart(index + 1);
  }
  const consumer = new Consumer({ ...client, groupId: "shop", deserializers: stringDeserializers });
  const records = await consumer.consume({ topics: ["orders"], mode: "earliest" });
  const values = await records.map((record) => record.value).take(3).toArray();
  await consumer.close(true);
  assert.deepEqual(values, ["1", "2", "3"]);
});

test("settings apply, and the registry responds", async () => {
  await using kafka = await startKlamm({ settings: { "num.partitions": 7 } });
  assert.match(await kafka.log(), /num\.partitions=7/);
  const response = await fetch(`${kafka.schemaRegistryUrls[0]}/subjects`);
  assert.deepEqual(await response.json(), []);
});

test("concurrent requests get their own responses", async () => {
  await using kafka = await startKlamm();
  const results = await Promise.allSettled([kafka.kill(1), kafka.kill(2), kafka.restart(1)]);
  assert.deepEqual(results.map((result) => result.status), ["fulfilled", "rejected", "fulfilled"]);
  assert.match(results[1].reason.message, /node 2 does not exist/);
});

test("a failure names its cause", async () => {
  await assert.rejects(startKlamm({ settings: { "num.partitions": "many" } }), /Invalid value many/);
  await assert.rejects(startKlamm({ topic: ["orders"] }), /topic is not an option/);
  await assert.rejects(startKlamm({ topics: "orders" }), /must be an array/);
  const kafka = await startKlamm();
  await assert.rejects(kafka.kill(), /must be a broker ID/);
  await kafka.close();
  await kafka.close();
  await assert.rejects(kafka.kill(1), /the cluster is closed/);
});

test("a missing binary leads to advice", () => {
  const start = `await (await import("@klamm/test")).startKlamm().catch((error) => console.log(error.message));`;
  const pretend = (name, value) => `Object.defineProperty(process, "${name}", { value: "${value}" });`;
  const withoutBinary = { ...process.env, KLAMM_BIN: "" };
  assert.match(runModule(pretend("platform", "win32") + start, withoutBinary), /no binary for win32.*Testcontainers/);
  const other = process.arch === "x64" ? "arm64" : "x64";
  assert.match(runModule(pretend("arch", other) + start, withoutBinary), /Install the package @klamm\/linux-/);
  assert.match(runModule(start, { ...process.env, KLAMM_BIN: "/missing" }), /ENOENT. Correct KLAMM_BIN/);
});

test("an open cluster does not keep the process running", () => {
  const output = runModule(`console.log((await (await import("@klamm/test")).startKlamm()).bootstrapServers);`);
  assert.match(output, /^127\.0\.0\.1:\d+\n$/);
});
