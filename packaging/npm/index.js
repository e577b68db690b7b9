// Starts a Kafka-compatible Klamm cluster for a test, by running `klamm dev --fixture`.

import { spawn } from "node:child_process";
import { once } from "node:events";
import { createRequire } from "node:module";
import { createInterface } from "node:readline";
import { text } from "node:stream/consumers";
import { inspect } from "node:util";

/**
 * @typedef {object} Options
 * @property {number} [nodes] The number of nodes. The default is 1, and 3 nodes survive the loss of one.
 * @property {readonly string[]} [topics] Each is a name, or a name and a partition count such as `orders:3`.
 * @property {Readonly<Record<string, string | number | boolean>>} [settings] Broker properties for all nodes.
 */

/**
 * A set of nodes with the broker IDs 1, 2, and so on. Its addresses stay the same when a node restarts.
 *
 * @typedef {object} Cluster
 * @property {string[]} brokers The address of each node, in the order of their IDs.
 * @property {string} bootstrapServers The same addresses, separated by commas.
 * @property {string[]} schemaRegistryUrls The registry's URL on each node. It is empty if the registry is off.
 * @property {(node: number) => Promise<void>} kill Ends a node as a crash would.
 * @property {(node: number) => Promise<void>} stop Shuts a node down cleanly.
 * @property {(node: number) => Promise<void>} restart Starts a killed or stopped node, and waits until it is in sync.
 * @property {() => Promise<string>} log Returns the output of all nodes.
 * @property {() => Promise<void>} close Removes the cluster and its data.
 */

/**
 * Returns a new cluster that is ready for clients. It is removed by `close()`, by `await using`, or when this process ends.
 *
 * @param {Options} [options]
 * @returns {Promise<Cluster & AsyncDisposable>}
 */
export async function startKlamm(options = {}) {
  const { nodes = 1, topics = [], settings = {}, ...unknown } = options;
  for (const name of Object.keys(unknown)) {
    throw new TypeError(`${name} is not an option of startKlamm; use nodes, topics or settings`);
  }
  if (!Array.isArray(topics) || topics.some((topic) => typeof topic !== "string")) {
    throw new TypeError(`topics must be an array of strings, such as ["orders:3"]`);
  }
  if ([options, settings].some((value) => Object.prototype.toString.call(value) !== "[object Object]")) {
    throw new TypeError(`the options and their settings must be objects, such as { settings: { "num.partitions": 3 } }`);
  }
  const { exchange, close } = await spawnFixture([
    `--nodes=${nodes}`,
    ...topics.map((topic) => `--topic=${topic}`),
    ...Object.entries(settings).map(([key, value]) => `--override=${key}=${value}`),
  ]);
  const { bootstrapServers, schemaRegistryUrl } = await exchange();
  /** @type {(command: string) => (node: number) => Promise<void>} */
  const control = (command) => async (node) => {
    // A request without a node would apply to all nodes.
    if (!Number.isInteger(node)) throw new TypeError(`the node must be a broker ID, such as 1, but is ${inspect(node)}`);
    await exchange({ command, node });
  };
  return {
    brokers: bootstrapServers.split(","),
    bootstrapServers,
    schemaRegistryUrls: schemaRegistryUrl?.split(",") ?? [],
    kill: control("kill"),
    stop: control("stop"),
    restart: control("start"),
    log: async () => (await exchange({ command: "log" })).log,
    close,
    [Symbol.asyncDispose]: close,
  };
}

/** @param {string[]} options */
async function spawnFixture(options) {
  const child = spawn(findBinary(), ["dev", "--fixture", ...options]);
  await once(child, "spawn").catch((cause) => {
    throw new Error(`cannot run klamm: ${cause.message}. Correct KLAMM_BIN, or reinstall the packages.`, { cause });
  });
  const closed = once(child, "close");
  const stderr = text(child.stderr);
  const lines = createInterface({ input: child.stdout })[Symbol.asyncIterator]();
  // A write fails only if the process has exited, which `exchange` reports with the cause.
  child.stdin.on("error", () => {});
  const handles = [child, child.stdin, child.stdout, child.stderr];
  let waiting = 0;

  /**
   * Keeps Node.js running only during a wait, so that a test run that does not close its cluster still ends.
   *
   * @template T
   * @param {Promise<T>} promise
   */
  async function waitFor(promise) {
    if (waiting++ === 0) handles.forEach((handle) => process.ref(handle));
    try {
      return await promise;
    } finally {
      if (--waiting === 0) handles.forEach((handle) => process.unref(handle));
    }
  }

  /**
   * Returns the response to a request, or the first line if there is no request.
   *
   * @param {{ command: string, node?: number }} [request]
   * @returns {Promise<{ bootstrapServers: string, schemaRegistryUrl: string | null, log: string }>}
   */
  async function exchange(request) {
    if (request) child.stdin.write(`${JSON.stringify(request)}\n`);
    const line = await waitFor(lines.next());
    if (line.done) throw new Error(`klamm has exited: ${(await waitFor(stderr)) || "the cluster is closed"}`);
    const response = JSON.parse(line.value);
    if (response.error) throw new Error(`klamm: ${response.error}`);
    return response;
  }

  async function close() {
    child.kill();
    await waitFor(closed);
  }

  return { exchange, close };
}

/** @returns {string} */
function findBinary() {
  if (process.env.KLAMM_BIN) return process.env.KLAMM_BIN;
  const platform = `${process.platform}-${process.arch}`;
  const alternatives = "Run Klamm's container image with Testcontainers, or build klamm and set KLAMM_BIN to its path.";
  if (!["linux-x64", "linux-arm64"].includes(platform)) {
    throw new Error(`Klamm has no binary for ${platform}. ${alternatives}`);
  }
  try {
    return createRequire(import.meta.url).resolve(`@klamm/${platform}/bin/klamm`);
  } catch (cause) {
    const problem = `the klamm binary is missing. Install the package @klamm/${platform} from its file.`;
    throw new Error(`${problem} It needs glibc, which Alpine Linux lacks. In that case: ${alternatives}`, { cause });
  }
}
