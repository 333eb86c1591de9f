// Measures the figures of docs/operating/monitoring.md on a large mesh, and fails if one misses its target.

import { execFileSync } from "node:child_process";
import { readdirSync, readFileSync } from "node:fs";
import { connect } from "node:http2";
import { setTimeout as pause } from "node:timers/promises";
import { expect, type Page, type Request } from "@playwright/test";
import { liveIndicator, sharedMesh, signIn, test } from "../tests/support/browser";

const PEERS = 10_000;
const NAMESPACES = 20;
const SHARDS_EACH = 10_000;
const VIEWS = 5;
const CHANGES = 10;
/** Changes are this far apart, so that each is measured alone. */
const CHANGE_GAP_MS = 700;
const CONSOLES = 100;
const IDLE_MS = 20_000;

const misses: string[] = [];

let leader = 0;
const mesh = sharedMesh([], async (mesh) => {
  await mesh.set({ "limits.peers": String(2 * PEERS) });
  let next = 0;
  const register = async () => {
    for (let index = next++; index < PEERS; index = next++) {
      await mesh.register(`peer-${String(index).padStart(5, "0")}`, { zone: `zone-${index % 3}` });
    }
  };
  await Promise.all(Array.from({ length: 32 }, register));
  for (let index = 0; index < NAMESPACES; index++) {
    await mesh.createNamespace(`ns-${index}`, { shards: SHARDS_EACH, strategy: "RING" });
  }
  leader = ((await mesh.get("/meshkit/status")).leader?.id ?? 0) - 1;
});

function report(name: string, values: number[], unit: string, target?: number): void {
  const sorted = values.toSorted((a, b) => a - b);
  const [median = 0, worst = 0] = [sorted[sorted.length >> 1], sorted.at(-1)];
  const spread = values.length > 1 ? `, worst of ${values.length}: ${worst.toFixed(1)}` : "";
  console.log(`${name.padEnd(44)} ${median.toFixed(1)} ${unit}${spread}`);
  // A failed test would restart the worker, which would build the mesh again.
  if (target && worst >= target) misses.push(name);
}

/** Runs in the page. Resolves with the clock after the first frame that shows the text, or no longer shows it. */
function whenPainted([selector, text, isWanted]: readonly [string, string, boolean]): Promise<number> {
  return new Promise((resolve) => {
    const check = () => {
      const isShown = document.querySelector(selector)?.textContent?.includes(text) ?? false;
      if (isShown === isWanted) setTimeout(() => resolve(Date.now()));
      else requestAnimationFrame(check);
    };
    requestAnimationFrame(check);
  });
}

test("first view, with an empty cache and a new connection", async ({ page, newPerson }) => {
  await signIn(page, mesh(), "admin");
  const cookies = await page.context().cookies();
  await page.close();
  const views = [
    ["overview", "", "200,000 active"],
    ["peers", "/peers", "peer-00049"],
    ["search of all peers", "/peers?q=09999", "peer-09999"],
    ["peer", "/peers/peer-05000", "ns-"],
    ["namespace map", "/namespaces/ns-7", "10,000 shards on"],
  ] as const;
  for (const [name, path, text] of views) {
    const times = [];
    for (let round = 0; round < VIEWS; round++) {
      const visitor = await newPerson();
      await visitor.context().addCookies(cookies);
      const started = Date.now();
      await visitor.goto(mesh().url(path, (leader + 1) % 3), { waitUntil: "commit" });
      times.push((await visitor.evaluate(whenPainted, ["main", text, true] as const)) - started);
      await visitor.close();
    }
    report(`first view: ${name}`, times, "ms", 1000);
  }
});

test("change to page, from before the request is sent", async ({ page }) => {
  await signIn(page, mesh(), "admin", "", (leader + 1) % 3);
  const peer = ["/meshkit/peers/peer-00003:cordon", "/meshkit/peers/peer-00003:uncordon"];
  const shard = ["/meshkit/shards/ns-7/1:pause", "/meshkit/shards/ns-7/1:resume"];
  const views = [
    ["overview", "", ".figures", "1 cordoned", peer],
    ["peers", "/peers", "tbody", "cordoned", peer],
    ["peer", "/peers/peer-00003", ".page-title", "cordoned", peer],
    ["namespace map", "/namespaces/ns-7", ".tiles", "1 paused", shard],
  ] as const;
  for (const [name, path, selector, text, calls] of views) {
    await page.goto(mesh().url(path, (leader + 1) % 3));
    await expect(page.locator(selector).first()).toBeVisible();
    const times = [];
    for (let round = 0; round < CHANGES; round++) {
      await pause(CHANGE_GAP_MS);
      const painted = page.evaluate(whenPainted, [selector, text, round % 2 === 0] as const);
      const started = Date.now();
      await mesh().send("POST", calls[round % 2] as string);
      times.push((await painted) - started);
    }
    report(`change to page: ${name}`, times, "ms", 250);
  }
});

/** Returns the leader's CPU use while the benchmark waits, in percent of a core. */
async function idleCpu(): Promise<number> {
  const ticksPerSecond = Number(execFileSync("getconf", ["CLK_TCK"]));
  const ticks = () => {
    const fields = readFileSync(`/proc/${mesh().node(leader).pid}/stat`, "utf8").split(" ");
    return Number(fields[13]) + Number(fields[14]);
  };
  const before = ticks();
  await pause(IDLE_MS);
  return (100 * (ticks() - before)) / ticksPerSecond / (IDLE_MS / 1000);
}

/** Records the watch of an idle overview, and its further requests with their times. */
async function recordIdleConsole(page: Page) {
  const watch = page.waitForRequest("**/meshkit/watch?*");
  await signIn(page, mesh(), "admin", "", leader);
  await expect(liveIndicator(page)).toHaveText("Live");
  await expect(page.getByText("200,000 active")).toBeVisible();
  const polls: { request: Request; atMs: number }[] = [];
  const started = Date.now();
  page.on("request", (request) => polls.push({ request, atMs: Date.now() - started }));
  await pause(IDLE_MS + 1000);
  const cookie = (await page.context().cookies()).map(({ name, value }) => `${name}=${value}`).join("; ");
  await page.close();
  return { watch: await watch, polls, cookie };
}

test("CPU of idle consoles, replayed from a real one", async ({ page }) => {
  const { watch, polls, cookie } = await recordIdleConsole(page);
  const baseline = await idleCpu();
  const ca = readFileSync(mesh().file.ca);
  const connections = Array.from({ length: CONSOLES }, () => connect(mesh().node(leader).api, { ca }));
  const replay = (connection: (typeof connections)[number], request: Request) => {
    const { pathname, search } = new URL(request.url());
    const stream = connection.request({ ...request.headers(), ":path": pathname + search, cookie }).resume();
    return new Promise((resolve, reject) =>
      stream.on("response", (head) => resolve(head[":status"])).on("error", reject),
    );
  };
  const watches = await Promise.all(connections.map((connection) => replay(connection, watch)));
  // Each console is at another point of the recording.
  const responses = connections.flatMap((connection, index) =>
    polls.map(({ request, atMs }) =>
      pause((atMs + (index * IDLE_MS) / CONSOLES) % IDLE_MS).then(() => replay(connection, request)),
    ),
  );
  const loaded = await idleCpu();
  expect(new Set([...watches, ...(await Promise.all(responses))])).toEqual(new Set([200]));
  for (const connection of connections) connection.destroy();
  report("requests of an idle console", [(polls.length * 60_000) / IDLE_MS], "per minute");
  report("leader's CPU without consoles", [baseline], "% of a core");
  report(`leader's added CPU with ${CONSOLES} consoles`, [loaded - baseline], "% of a core", 5);
});

test("bundle size, as the node sends it", async ({ request }) => {
  let bytes = 0;
  for (const name of readdirSync("dist")) {
    const response = await request.head(mesh().url(`/assets/${name}`), { headers: { "Accept-Encoding": "gzip" } });
    expect(response.headers()["content-encoding"]).toBe("gzip");
    bytes += Number(response.headers()["content-length"]);
  }
  report("bundle, compressed", [bytes / 1000], "KB", 300);
});

test("all figures meet their targets", () => expect(misses).toEqual([]));
