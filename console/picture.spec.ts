// Takes the README's picture: the shard map of the cache sample, served by five real processes.

import { spawn } from "node:child_process";
import { once } from "node:events";
import { expect } from "@playwright/test";
import { liveIndicator, sharedMesh, signIn, test } from "./tests/support/browser";

const PORTS = ["9001", "9002", "9003", "9004", "9005"];
const BYTES_MAX = 150_000;

const mesh = sharedMesh(["--service", "orders"]);

test("the picture shows a live service", async ({ page }) => {
  const env = { ...process.env, MESH_CONTEXT: mesh().file.context };
  const caches = PORTS.map((port) =>
    spawn("../scripts/python.sh", ["../samples/cache/cache.py", port], { env, stdio: "inherit" }),
  );
  const exits = caches.map((cache) => once(cache, "exit"));
  try {
    await expect.poll(() => mesh().shell("mesh namespaces get orders"), { timeout: 60_000 }).toContain("5 peers own");
    await expect.poll(() => mesh().shell("mesh shards rebalance list --state executing -o name")).toBe("");
    await page.setViewportSize({ width: 1280, height: 720 });
    await signIn(page, mesh(), "admin", "/namespaces/orders?key=customer-17");
    await expect(liveIndicator(page)).toHaveText("Live");
    await expect(page.locator(".loading")).toHaveCount(0);
    const picture = await page.screenshot({ path: "../docs/console.png" });
    expect(picture.length).toBeLessThan(BYTES_MAX);
  } finally {
    for (const cache of caches) cache.kill("SIGKILL");
    await Promise.all(exits);
  }
});
