// Services, serving states and a key's timeline. The peers are scripted, and the nodes are real.

import { expect, type Locator, type Page } from "@playwright/test";
import { button, section, sharedMesh, signIn, test, title } from "./support/browser";
import { inspectLooks } from "./support/inspect";

const HOSTILE = `<img src=x onerror=alert(1)><b>${"W".repeat(60)}</b>`;

/** The next heartbeat's obstacles, by peer. */
const obstacles = new Map<string, object[]>();

const mesh = sharedMesh(["--nodes", "1"], (mesh) => mesh.set({ "rebalance.newcomers": "off" }));

/** Starts a service of four shards with one peer, which reports 100 requests in each heartbeat. */
async function startService(name: string, failed = 0): Promise<void> {
  const requests = { ended: 0, failed: 0, latencyP99Us: 12_000 };
  await mesh().createNamespace(name, { service: name, shards: 4 });
  await mesh().addReportingPeer(name, `${name}-1`, async () => {
    requests.ended += 100;
    requests.failed += failed;
    return { requests, obstacles: obstacles.get(`${name}-1`) };
  });
}

function rowOf(page: Page, service: string): Locator {
  return section(page, "Services").getByRole("row", { name: new RegExp(`^${service} `) });
}

function cell(within: Locator, column: string): Locator {
  return within.locator(`[data-label="${column}"]`);
}

test.beforeAll(() => startService("carts"));

test("nothing is shown as healthy or served while the node hangs", async ({ page }) => {
  await signIn(page, mesh(), "read");
  await expect(cell(rowOf(page, "carts"), "Health")).toHaveText("healthy");
  await expect(page.getByText("Nothing needs attention.")).toBeVisible();
  const tabs = [page];
  for (const path of ["/services/carts", "/namespaces/carts?key=k", "/shards/carts/0", "/why/carts?key=k"]) {
    const tab = await page.context().newPage();
    await tab.goto(mesh().url(path));
    tabs.push(tab);
  }
  const claims = (tab: Page) => tab.getByText(/^(healthy|served|100 %|Nothing needs attention\.)$/);
  for (const tab of tabs) await expect(claims(tab)).not.toHaveCount(0);
  process.kill(mesh().node().pid, "SIGSTOP");
  try {
    for (const tab of tabs) await expect(claims(tab)).toHaveCount(0);
    await expect(cell(rowOf(page, "carts"), "Health")).toHaveText("unknown");
  } finally {
    process.kill(mesh().node().pid, "SIGCONT");
  }
  await expect(cell(rowOf(page, "carts"), "Health")).toHaveText("healthy");
});

test("a crash leads from the first page to its cause, and stays in the key's timeline", async ({ page }) => {
  await startService("orders");
  await signIn(page, mesh(), "observe");
  await expect(cell(rowOf(page, "orders"), "Keys served")).toHaveText("100 %");
  await mesh().leave("orders-1", { crashed: true });
  await expect(cell(rowOf(page, "orders"), "Keys served")).toHaveText("0 %");
  await expect(cell(rowOf(page, "orders"), "Peers")).toHaveText("1 dead");
  await expect(cell(rowOf(page, "carts"), "Keys served")).toHaveText("100 %");

  await rowOf(page, "orders").getByRole("link", { name: "orders" }).click();
  await expect(section(page, "Not served")).toContainText("owner_crashed");
  await inspectLooks(page, "service-down");
  await section(page, "Not served").getByRole("link", { name: "4 shards of orders" }).click();
  await expect(cell(page.locator("tbody"), "Serving")).toHaveText(Array(4).fill("unserved"));
  await page.getByRole("link", { name: "orders/3" }).click();
  await expect(title(page)).toContainText("unserved");
  await page.getByRole("link", { name: "Timeline of its first key" }).click();
  await expect(section(page, "Timeline")).toContainText("c000000000000000 is now unserved");

  await page.goto(mesh().url("/namespaces/orders?key=customer-17"));
  await expect(section(page, "Shard map")).toContainText("owner crashed, 4 shards, 4 unserved");
  await expect(section(page, "Locate a key")).toContainText("Unserved since");
  await mesh().addReportingPeer("orders", "orders-1", async () => ({}));
  await expect(section(page, "Locate a key").getByRole("status")).toHaveText(/^served /);
  await page.getByRole("link", { name: "Timeline of this key" }).click();
  await expect(section(page, "Timeline")).toContainText(
    /Restarted.*on orders-1 · token.*Unserved for [\d.]+ m?s.*owner_crashed/,
  );
  await inspectLooks(page, "timeline");
});

test("a failed key shows its exit code and its last lines as text, and leads to its timeline", async ({ page }) => {
  const failure = { age: "2s", reason: "it exited with code 3 before it was healthy", exitCode: 3 };
  const failedKeys = [
    { ...failure, key: "<b>initech</b>", keyHash: "00000000000000aa", lastLines: ["opening `data.db`", HOSTILE] },
    { keyHash: "00000000000000bb", age: "9s", reason: "its folder cannot be fetched" },
  ];
  await mesh().createNamespace("sites", { service: "sites", shards: 1 });
  await mesh().addReportingPeer("sites", "sites-1", async () => ({
    telemetry: { awake_keys: 0, failed_keys: 2 },
    failedKeys,
  }));
  await signIn(page, mesh(), "read");
  await page.goto(mesh().url("/services/sites"));

  const keys = section(page, "Failed keys");
  await expect(cell(keys, "Key")).toHaveText(["<b>initech</b>", "00000000000000bb"]);
  await expect(cell(keys, "Exit code")).toHaveText(["3", ""]);
  await expect(cell(keys, "Last lines").first()).toHaveText(`opening \`data.db\` ${HOSTILE}`);
  await expect(section(page, "Needs attention")).toContainText(`opening 'data.db' | ${HOSTILE}`);
  await inspectLooks(page, "service-failed-keys");

  await keys.getByRole("link", { name: "<b>initech</b>" }).click();
  const timeline = section(page, "Timeline");
  await expect(timeline).toContainText(/00000000000000aa is now unserved.*Exit code3.*key_failed/s);
  await expect(cell(timeline, "Last lines")).toContainText(HOSTILE);
  await inspectLooks(page, "timeline-failed-key");
  await mesh().leave("sites-1");
});

test("a stopped service is no alarm, and its peer is not dead", async ({ page }) => {
  await startService("batch");
  await signIn(page, mesh(), "observe");
  await expect(cell(rowOf(page, "batch"), "Keys served")).toHaveText("100 %");
  await mesh().leave("batch-1");
  await expect(cell(rowOf(page, "batch"), "Health")).toHaveText("stopped");
  await expect(section(page, "Peers by health")).toContainText("1 stopped");
  await rowOf(page, "batch").getByRole("link", { name: "1 stopped" }).click();
  await expect(page.locator("tbody tr")).toHaveText([/batch-1.*stopped/]);
  await page.getByLabel("Health").selectOption("Dead");
  await expect(page.getByText("No peer matches.")).toBeVisible();
});

test("a failing service comes first from beyond the first page, and shows what blocks its move", async ({ page }) => {
  await startService("search", 25);
  for (let index = 0; index < 10; index++) {
    await mesh().createNamespace(`idle-${index}`, { service: `idle-${index}`, shards: 1 });
    await mesh().addReportingPeer(`idle-${index}`, `idle-${index}-1`, async () => ({}));
  }
  await mesh().addReportingPeer("search", "search-2", async () => ({}));
  await signIn(page, mesh(), "observe");
  await expect(section(page, "Services").locator("tbody tr").first()).toContainText(/^searchdegraded.*25 %12 ms/);
  await inspectLooks(page, "services");
  obstacles.set("search-1", [{ kind: "DRAINING", namespace: "search", shards: [0], age: "3s", detail: HOSTILE }]);
  await mesh().send("POST", "/meshkit/shards/search/0:move", { to: "search-2", reason: HOSTILE, ticket: "OPS-7" });
  await rowOf(page, "search").getByRole("link", { name: "search" }).click();
  await expect(section(page, "Errors").getByRole("img")).toHaveAccessibleName(/highest 25\s%/);
  await expect(cell(section(page, "Moves"), "Blocked by")).toContainText(HOSTILE);
  await inspectLooks(page, "service-moving");
  await page.goto(mesh().url("/why/search?hash=0000000000000000"));
  await expect(section(page, "Timeline")).toContainText(`By dev-admin: ${HOSTILE} OPS-7`);
  await page.goto(mesh().url());
  await button(section(page, "Services"), "Show more").click();
  await expect(rowOf(page, "idle-9")).toBeVisible();
});
