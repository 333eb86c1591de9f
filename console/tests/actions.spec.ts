// Every action against a real node. Each shown command is also run by `mesh`, as a dry run.

import { expect, type Locator, type Page } from "@playwright/test";
import {
  button,
  openAction,
  section,
  sharedMesh,
  shownCommand,
  signIn,
  submit,
  submitButton,
  test,
  title,
} from "./support/browser";

const mesh = sharedMesh(["--nodes", "1"], (mesh) => mesh.set({ "rebalance.newcomers": "off" }));

async function commit(dialog: Locator): Promise<void> {
  await expect(submitButton(dialog)).toBeEnabled();
  await mesh().shell(`${await shownCommand(dialog)} --dry-run`);
  await submit(dialog);
}

/** Carries out an action, and waits for the state that the page's title then shows. */
async function act(page: Page, name: string, state: string, fields?: Record<string, string>): Promise<void> {
  await commit(await openAction(page, name, fields));
  await expect(title(page).getByText(state, { exact: true })).toBeVisible();
}

/** Creates a namespace whose shards are all on NAME-1, beside an empty NAME-2. */
async function unevenNamespace(name: string, isStalled: boolean): Promise<void> {
  const add = (id: string) =>
    isStalled ? mesh().addStalledPeer(id, { pool: name }) : mesh().register(id, { labels: { pool: name } });
  await add(`${name}-1`);
  await mesh().createNamespace(name, { shards: 8, selector: `pool=${name}` });
  await add(`${name}-2`);
}

async function trail(target: string, action: string) {
  return (await mesh().get("/meshkit/audit", { target, action })).items;
}

test("a peer is cordoned, drained and returned, and a drain is cancelled", async ({ page }) => {
  await unevenNamespace("edge", true);
  await signIn(page, mesh(), "admin", "/peers/edge-1");
  await act(page, "Cordon", "cordoned");
  await act(page, "Uncordon", "active");
  await act(page, "Drain", "draining", { Deadline: "20m" });
  await expect(section(page, "Drain")).toContainText("0 of 8");
  await act(page, "Undrain", "active");
  await act(page, "Drain", "draining");
  await page.getByRole("link", { name: "Open operation" }).click();
  await act(page, "Cancel operation", "cancelled");
  const operations = (await mesh().get("/meshkit/operations", { target: "peer/edge-1" })).items;
  expect(operations.map(({ deadline }) => deadline !== undefined)).toEqual([false, true]);
});

test("a forced drain needs the peer's name", async ({ page }) => {
  await mesh().register("old-1");
  await signIn(page, mesh(), "admin", "/peers/old-1");
  const dialog = await openAction(page, "Drain");
  await dialog.getByLabel("Force").check();
  await dialog.getByLabel("Type old-1 to confirm").fill("old-2");
  await expect(submitButton(dialog)).toBeDisabled();
  await dialog.getByLabel("Type old-1 to confirm").fill("old-1");
  await commit(dialog);
  const [operation] = (await mesh().get("/meshkit/operations", { target: "peer/old-1" })).items;
  expect(operation?.forced).toBe(true);
});

test("a shard is paused, disabled and moved, and its history shows it", async ({ page }) => {
  await unevenNamespace("cart", true);
  await signIn(page, mesh(), "admin", "/shards/cart/3");
  await act(page, "Pause", "paused", { Reason: "looking into it" });
  await act(page, "Resume", "active");
  await act(page, "Move", "moving", { "New owner": "cart-2" });
  await page.getByRole("link", { name: "cart", exact: true }).click();
  await expect(section(page, "Shard map")).toContainText("8 shards, 1 leaving");
  await expect(section(page, "Shard map")).toContainText("0 shards, 1 arriving");
  await page.goBack();
  await act(page, "Cancel move", "active");
  await act(page, "Disable", "disabled");
  await act(page, "Enable", "active");
  await expect(section(page, "History")).toContainText("looking into it");
});

test("a plan is made, rejected, approved, paused, resumed and cancelled", async ({ page }) => {
  await unevenNamespace("mail", true);
  await signIn(page, mesh(), "admin", "/namespaces/mail");
  await act(page, "Plan rebalance", "pending approval");
  await act(page, "Reject", "rejected", { Reason: "not now" });
  await section(page, "Progress").getByRole("link", { name: "mail" }).click();
  await act(page, "Plan rebalance", "pending approval");
  await expect(section(page, "Moves").locator("tbody tr")).toHaveCount(4);
  await act(page, "Approve", "executing");
  await act(page, "Pause", "paused");
  await act(page, "Resume", "executing");
  await act(page, "Cancel plan", "cancelled");
});

test("a completed plan is rolled back", async ({ page }) => {
  await unevenNamespace("feed", false);
  await signIn(page, mesh(), "admin", "/namespaces/feed");
  await act(page, "Plan rebalance", "pending approval");
  await act(page, "Approve", "completed");
  await act(page, "Roll back", "pending approval");
  await expect(section(page, "Progress")).toContainText("Undoes");
});

test("a setting is checked, changed, reset and rolled back", async ({ page }) => {
  await signIn(page, mesh(), "admin", "/settings?q=rebalance.hold");
  const value = page.locator(".value").first();
  const dialog = await openAction(page, "Change rebalance.hold", { "New value": "1s" });
  await expect(dialog.getByRole("alert")).toContainText("invalid_argument");
  await expect(submitButton(dialog)).toBeDisabled();
  await dialog.getByLabel("New value").fill("90");
  await expect(dialog.getByRole("alert")).toContainText("has no unit: write 90m or 90s");
  await expect(submitButton(dialog)).toBeDisabled();
  await dialog.getByLabel("New value").fill("5m");
  await expect(dialog).toContainText("rebalance.hold: 10 min → 5 min");
  await expect(value).toHaveText("10 min");
  await commit(dialog);
  await expect(value).toHaveText("5 min set");
  const { version } = await mesh().get("/meshkit/config");
  await commit(await openAction(page, "Reset rebalance.hold"));
  await expect(value).toHaveText("10 min");
  await commit(await openAction(page, `Roll back to version ${version}`));
  await expect(value).toHaveText("5 min set");
});

test("rejecting another person's request needs a reason", async ({ page }) => {
  await mesh().register("gone-1");
  await mesh().set({ "approvals.peers.deregister": "admin" });
  const { id } = await mesh().send("DELETE", "/meshkit/peers/gone-1", undefined, mesh().file.tokens.admin2);
  await signIn(page, mesh(), "admin", `/approvals/${id}`);
  const dialog = await openAction(page, "Reject");
  await expect(dialog.getByRole("alert")).toContainText("say why");
  await dialog.getByLabel("Reason").fill("still in use");
  await commit(dialog);
  await expect(title(page)).toContainText("rejected");
  await expect(section(page, "Decisions")).toContainText("still in use");
});

test("the copied command survives a shell with any reason", async ({ page }) => {
  const reason = `-it's "$HOME" \`false\`; $(false) \\ * ünï`;
  await mesh().register("quote-1");
  await page.context().grantPermissions(["clipboard-read", "clipboard-write"]);
  await signIn(page, mesh(), "admin", "/peers/quote-1");
  const dialog = await openAction(page, "Cordon", { Reason: reason, Ticket: "#7 & 8" });
  await button(dialog, "Copy").click();
  await expect(button(dialog, "Copied")).toBeVisible();
  await mesh().shell(await page.evaluate(() => navigator.clipboard.readText()));
  expect(await trail("peer/quote-1", "peers.cordon")).toMatchObject([{ reason, ticket: "#7 & 8" }]);
});

test("a record that changed after the dry run is refused until it is checked again", async ({ page }) => {
  await mesh().register("race-1");
  await signIn(page, mesh(), "admin", "/peers/race-1");
  const dialog = await openAction(page, "Cordon");
  await expect(submitButton(dialog)).toBeEnabled();
  await mesh().send("PATCH", "/meshkit/peers/race-1", { weight: 200 });
  await submitButton(dialog).click();
  await expect(dialog.getByRole("alert")).toContainText("etag_mismatch");
  await button(dialog, "Check again").click();
  await submit(dialog);
  await expect(title(page)).toContainText("cordoned");
});

test("a retry after a lost response is applied once", async ({ page }) => {
  await mesh().register("lost-1");
  await signIn(page, mesh(), "admin", "/peers/lost-1");
  const dialog = await openAction(page, "Cordon");
  await expect(submitButton(dialog)).toBeEnabled();
  await page.route("**/lost-1:cordon", (route) => route.fetch().then(() => route.abort()), { times: 1 });
  await submitButton(dialog).click();
  await expect(dialog).toContainText("may have been applied");
  await submit(dialog);
  const outcomes = (await trail("peer/lost-1", "peers.cordon")).map(({ outcome }) => outcome);
  expect(outcomes).toEqual(["APPLIED", "REPLAYED"]);
});

test("a peer that falls silent appears in the overview, the search and the map", async ({ page }) => {
  // The peer stays suspect until its lease has expired.
  await mesh().set({ "presence.lease": "60s" });
  await mesh().addStalledPeer("mute-1", { pool: "mute" });
  await mesh().createNamespace("mute", { shards: 2, selector: "pool=mute" });
  await signIn(page, mesh(), "observe", "/namespaces/mute");
  mesh().silence("mute-1");
  await expect(section(page, "Shard map")).toContainText("owner silent, 2 shards, 2 uncertain");
  await page.getByRole("link", { name: "Overview" }).click();
  await section(page, "Needs attention").getByRole("link", { name: "1 peer has missed its heartbeats" }).click();
  await expect(page.locator("tbody tr")).toHaveText([/mute-1/]);
});
