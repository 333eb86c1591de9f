// An operator's day on a mesh of three nodes, with peers that serve shards.

import { expect } from "@playwright/test";
import { button, liveIndicator, openAction, PHONE, section, signIn, submit, test, title } from "./support/browser";
import { inspect } from "./support/inspect";
import { Mesh } from "./support/mesh";

let mesh: Mesh;
test.afterEach(() => mesh?.stop());

/** Returns the indexes of the leader and of one follower. */
async function findNodes(): Promise<{ leader: number; follower: number }> {
  const leader = ((await mesh.get("/meshkit/status")).leader?.id ?? 0) - 1;
  return { leader, follower: (leader + 1) % 3 };
}

test("a drain is requested, approved and followed", async ({ page, newPerson }) => {
  mesh = await Mesh.start("--peers", "4", "--shards", "24");
  await mesh.set({ "approvals.peers.drain": "operator" });
  const { leader, follower } = await findNodes();
  await expect.poll(() => mesh.output).toContain(mesh.url());

  await test.step("sign in on a phone, at the node's bare address", async () => {
    await page.setViewportSize(PHONE);
    await page.goto(mesh.node(leader).api);
    await page.getByLabel("token file").setInputFiles(mesh.tokenFile("operate"));
    await expect(page.getByText("Nothing needs attention.")).toBeVisible();
    await expect(section(page, "Quorum")).toContainText("3 of 3");
    await expect(liveIndicator(page)).toHaveText("Live");
  });

  const colleague = await newPerson();
  await signIn(colleague, mesh, "admin", "", follower);
  const map = await colleague.context().newPage();
  await map.goto(mesh.url("/namespaces/demo", follower));
  const tile = section(map, "Shard map").getByRole("button", { name: "peer-0002" });
  await expect(tile).toContainText(/[1-9]\d* shards/);

  await test.step("find the peer, and request its drain", async () => {
    await page.getByRole("searchbox").fill("0002");
    await page.keyboard.press("Enter");
    await expect(section(page, "Peers").locator("tbody tr")).toHaveCount(1);
    await page.getByRole("link", { name: "peer-0002" }).click();
    const dialog = await openAction(page, "Drain", { Reason: "kernel update", Ticket: "OPS-17" });
    await expect(dialog).toContainText("status: ACTIVE → DRAINING");
    await expect(button(dialog, "Request approval")).toBeVisible();
    await submit(dialog);
    await expect(title(page)).toContainText("pending approval");
  });

  await test.step("the requester cannot approve", async () => {
    const dialog = await openAction(page, "Approve");
    await expect(dialog.getByRole("alert")).toContainText("approval_own");
    await expect(button(dialog, "Approve")).toBeDisabled();
    await button(dialog, "Close").click();
    await page.goBack();
    await expect(section(page, "Shards").locator("tbody tr").first()).toBeVisible();
  });

  await test.step("a second person approves, and all pages show the shards move", async () => {
    await section(colleague, "Needs attention").getByRole("link", { name: "dev-operator asks for" }).click();
    await expect(section(colleague, "Request")).toContainText("kernel update OPS-17");
    await submit(await openAction(colleague, "Approve"));
    await expect(title(page)).toContainText("drained");
    await expect(section(page, "Shards")).toContainText("The peer owns no shard.");
    await expect(section(page, "History")).toContainText("dev-admin");
    await expect(tile).toBeHidden();
    await expect(section(map, "Shard map")).toContainText("24 shards on 3 peers");
  });
});

test("the serving node dies, and the session goes on at another", async ({ page, newPerson }) => {
  mesh = await Mesh.start();
  await mesh.register("web-1");
  await mesh.shell("mesh peers drain web-1 --yes");
  const { leader, follower } = await findNodes();
  await page.setViewportSize(PHONE);
  await signIn(page, mesh, "operate", "/peers/web-1", leader);
  await expect(title(page)).toContainText("drained");
  await expect(liveIndicator(page)).toHaveText("Live");
  const colleague = await newPerson();
  await signIn(colleague, mesh, "admin", "/peers", follower);

  mesh.kill(leader);
  await expect(page.getByRole("alert").filter({ hasText: "Not live since" })).toBeVisible();
  await expect(title(page)).toContainText("drained");
  await inspect(page, "not-live", "phone-light");

  await page.getByRole("link", { name: new URL(mesh.node(follower).api).host }).click();
  await expect(page).toHaveURL(mesh.url("/peers/web-1", follower));
  await expect(liveIndicator(page)).toHaveText("Live");
  await colleague.getByRole("link", { name: "Overview" }).click();
  await expect(section(colleague, "Needs attention")).toContainText(`Node ${leader + 1} does not respond`);
  await submit(await openAction(page, "Undrain"));
  await expect(title(page)).toContainText("active");
});

test("a page catches up after a break, and an operator can sign in without a quorum", async ({ page, newPerson }) => {
  mesh = await Mesh.start();
  await mesh.register("web-1");
  await signIn(page, mesh, "observe", "/peers?q=web", 2);
  await expect(page.locator("tbody tr")).toHaveCount(1);
  await expect(liveIndicator(page)).toHaveText("Live");

  mesh.kill(2);
  await expect(liveIndicator(page)).toHaveText("Not live");
  await mesh.shell("mesh peers register web-2 --endpoint 127.0.0.1:9002");
  mesh.restart(2);
  await expect(page.getByRole("link", { name: "web-2" })).toBeVisible();
  await expect(liveIndicator(page)).toHaveText("Live");

  mesh.kill(0);
  mesh.kill(1);
  const latecomer = await newPerson();
  await signIn(latecomer, mesh, "admin", "/peers", 2);
  for (const person of [page, latecomer]) await expect(person.getByText("No quorum in dev-1")).toBeVisible();
  await expect(latecomer.getByRole("link", { name: "web-2" })).toBeVisible();
  await expect(liveIndicator(latecomer)).toHaveText("Every 5 s");

  await page.getByRole("link", { name: "Overview" }).click();
  await expect(section(page, "Quorum")).toContainText("Lost");
  await expect(section(page, "Services")).toContainText("cannot tell which keys are served");
  await inspect(page, "no-quorum", "desktop-light");

  mesh.restart(0);
  await expect(liveIndicator(latecomer)).toHaveText("Live");
  await expect(latecomer.getByText("No quorum in dev-1")).toBeHidden();
});

test("the overview names unserved shards and a lost region, as the status does", async ({ page }) => {
  mesh = await Mesh.start("--regions", "2", "--nodes", "1");
  await mesh.set({ "presence.lease": "2s", "presence.suspect_after": "1s" });
  await mesh.createNamespace("orders", { service: "orders", shards: 8 });
  await mesh.addReportingPeer("orders", "orders-1", async () => ({}));
  await expect.poll(async () => (await mesh.get("/meshkit/services")).items[0]?.served).toBe(1);
  await mesh.leave("orders-1", { crashed: true });
  await signIn(page, mesh, "observe");
  mesh.kill(1);
  for (const text of [
    "8 shards of orders have been unserved for",
    "such as orders/0",
    "Cluster dev-2 does not respond",
  ]) {
    await expect(section(page, "Needs attention")).toContainText(text, { timeout: 30_000 });
  }
  await inspect(page, "findings", "desktop-light");
});
