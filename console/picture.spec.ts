// Takes the README's picture: the visits sample under four agents, with a hot key that gets its own shard and readers.

import { type ChildProcess, spawn } from "node:child_process";
import { once } from "node:events";
import { type AddressInfo, createServer } from "node:net";
import { dirname, join } from "node:path";
import { expect } from "@playwright/test";
import type { Shard } from "./src/api/types";
import { liveIndicator, section, sharedMesh, signIn, test } from "./tests/support/browser";
import { BIN } from "./tests/support/mesh";

const SERVICE = "visits";
const PEERS = ["visits-1", "visits-2", "visits-3", "visits-4"];
const READERS = PEERS.length - 1;
const PAGES = 400;
const REQUEST_INTERVAL_MS = 10;
/** The part of all requests that read the hot key, once it is hot. */
const HOT_PART = 0.4;
/** The heat map gets this many columns before the key turns hot, and again after the key has its readers. */
const CALM_COLUMNS = 12;
const BYTES_MAX = 150_000;

/** The leader acts only on load that lasts, so each step of the scene can take minutes. */
const expectSlowly = expect.configure({ timeout: 180_000 });
const mesh = sharedMesh(["--service", SERVICE, "--elastic"]);
const agents: ChildProcess[] = [];
let traffic: NodeJS.Timeout | undefined;

async function freeAddress(): Promise<string> {
  const server = createServer();
  await once(server.listen(0, "127.0.0.1"), "listening");
  const { port } = server.address() as AddressInfo;
  await once(server.close(), "close");
  return `127.0.0.1:${port}`;
}

/** Returns the address at which the agent takes requests. */
async function startAgent(peer: string): Promise<string> {
  const address = await freeAddress();
  const { context } = mesh().file;
  const env = {
    ...process.env,
    MESH_CONTEXT: context,
    MESH_PEER_NAME: peer,
    MESH_RUN_DIR: join(dirname(context), "run"),
  };
  const flags = `--service ${SERVICE} --listen ${address} --key path:2 --cache none --reads GET:/previews`;
  const command = ["python3", "../samples/visits/server.py", "{port}"];

  agents.push(spawn(join(BIN, "mesh"), ["agent", ...flags.split(" "), "--", ...command], { env, stdio: "inherit" }));
  return address;
}

/** Replaces the traffic with one in which `hotPart` of the requests read one key. */
function sendTraffic(addresses: string[], hotPart: number): void {
  let sent = 0;

  function sendRequest(): void {
    sent += 1;
    const path = Math.random() < hotPart ? "/previews/home" : `/pages/page-${sent % PAGES}`;
    // The requests only make load, so one that fails during a move does no harm.
    fetch(`http://${addresses[sent % addresses.length]}${path}`)
      .then((response) => response.text())
      .catch(() => {});
  }

  clearInterval(traffic);
  traffic = setInterval(sendRequest, REQUEST_INTERVAL_MS);
}

async function shards(): Promise<Shard[]> {
  return (await mesh().get("/meshkit/shards", { namespace: SERVICE, limit: "1000" })).items;
}

async function owners(): Promise<string[]> {
  return [...new Set((await shards()).map(({ owner }) => owner))].sort();
}

/** Returns the number of readers of each key that has a shard to itself. */
async function readersOfHotKeys(): Promise<number[]> {
  const hot = (await shards()).filter(({ range }) => range && range.first === range.last);
  return hot.map(({ readers }) => readers.length);
}

async function heatColumns(): Promise<number> {
  return (await mesh().get("/meshkit/shards:heat", { namespace: SERVICE })).columns.length;
}

async function waitForCalmColumns(): Promise<void> {
  const wanted = (await heatColumns()) + CALM_COLUMNS;
  await expectSlowly.poll(heatColumns).toBeGreaterThanOrEqual(wanted);
}

test.afterEach(() => {
  clearInterval(traffic);
  // A gentler signal would make an agent wait for another to take its shards.
  for (const agent of agents) agent.kill("SIGKILL");
});

test("the picture shows a hot key with its own shard and readers", async ({ page }) => {
  test.setTimeout(900_000);
  await mesh().shell(`mesh namespaces policy ${SERVICE} --readers-max ${READERS}`);
  const addresses = await Promise.all(PEERS.map(startAgent));
  await expectSlowly.poll(owners).toEqual(PEERS);

  sendTraffic(addresses, 0);
  await waitForCalmColumns();

  sendTraffic(addresses, HOT_PART);
  await expectSlowly.poll(readersOfHotKeys).toEqual([READERS]);
  await waitForCalmColumns();
  await expectSlowly.poll(() => mesh().shell("mesh shards rebalance list --state executing -o name")).toBe("");

  await page.setViewportSize({ width: 1280, height: 960 });
  await signIn(page, mesh(), "admin", `/namespaces/${SERVICE}`);
  await expect(liveIndicator(page)).toHaveText("Live");
  await expect(page.locator(".loading")).toHaveCount(0);
  await expect(section(page, "Heat map").locator("[data-kind=READERS]")).not.toHaveCount(0);
  expect(await readersOfHotKeys()).toEqual([READERS]);

  const picture = await page.screenshot({ path: "../docs/console.png" });
  expect(picture.length).toBeLessThan(BYTES_MAX);
});
