// Signing in and out, scopes, the keyboard, and the load that a page causes.

import { expect } from "@playwright/test";
import { button, liveIndicator, openAction, section, sharedMesh, signIn, submit, test, title } from "./support/browser";
import { inspect } from "./support/inspect";

const mesh = sharedMesh(["--nodes", "1"]);

test("a wrong token is refused, and a file that is no token is not sent", async ({ page }) => {
  const sent: string[] = [];
  page.on("request", (request) => sent.push(request.method()));
  await page.goto(mesh().url());
  await page.getByLabel("token file").setInputFiles(mesh().file.ca);
  await expect(page.getByRole("alert")).toContainText("This is not a token");
  expect(sent).not.toContain("POST");
  await page.getByLabel("Token", { exact: true }).fill("a.b.c");
  await button(page, "Sign in").click();
  await expect(page.getByRole("alert")).toContainText("unauthenticated");
});

test("a session survives a reload, stores no token, and ends in all tabs", async ({ page }) => {
  await mesh().register("tab-1");
  await signIn(page, mesh(), "operate", "/peers/tab-1");
  await page.reload();
  await submit(await openAction(page, "Cordon"));
  expect(await page.evaluate(() => [localStorage.length, sessionStorage.length, document.cookie])).toEqual([0, 0, ""]);
  const other = await page.context().newPage();
  await other.goto(mesh().url());
  await button(other, "Sign out").click();
  await expect(title(page)).toHaveText("Sign in");
});

test("a revoked session asks for a token and continues on the same page", async ({ page }) => {
  await signIn(page, mesh(), "admin2", "/settings");
  await mesh().send("POST", "/meshkit/sessions:revoke", { principal: "dev-admin-2" });
  await expect(page.getByText("Your session has ended")).toBeVisible();
  await page.getByLabel("token file").setInputFiles(mesh().tokenFile("admin2"));
  await expect(title(page)).toHaveText("Settings");
});

test("a reader cannot act, and sees changes by polling", async ({ page }) => {
  await mesh().register("view-1");
  await signIn(page, mesh(), "read", "/peers/view-1");
  await expect(button(page, "Drain")).toBeDisabled();
  await expect(page.getByText("Needs mesh.operate")).toBeVisible();
  await expect(section(page, "History")).toContainText("needs the scope mesh.observe");
  await expect(liveIndicator(page)).toHaveText("Every 5 s");
  await mesh().send("POST", "/meshkit/peers/view-1:cordon");
  await expect(title(page)).toContainText("cordoned");
});

test("a peer is found and cordoned with the keyboard alone", async ({ page }) => {
  const tabTo = async (target: ReturnType<typeof button>) => {
    await expect(target).toBeEnabled();
    const isFocused = () => target.evaluate((element) => element === document.activeElement);
    for (let presses = 0; presses < 30 && !(await isFocused()); presses++) await page.keyboard.press("Tab");
    await expect(target).toBeFocused();
  };
  const choose = (target: ReturnType<typeof button>) => tabTo(target).then(() => page.keyboard.press("Enter"));
  await mesh().register("keys-1");
  await page.goto(mesh().url());
  await tabTo(page.getByLabel("Token", { exact: true }));
  await page.keyboard.insertText(mesh().file.tokens.operate);
  await page.keyboard.press("Enter");
  await tabTo(page.getByRole("searchbox"));
  await page.keyboard.type("keys\n");
  await choose(page.getByRole("link", { name: "keys-1" }));
  await expect(page.getByRole("heading", { name: "keys-1" })).toBeFocused();
  await choose(button(page, "Cordon"));
  await expect(page.getByRole("heading", { name: "Cordon keys-1" })).toBeFocused();
  await page.keyboard.press("Escape");
  await expect(button(page, "Cordon")).toBeFocused();
  await expect(page.locator("dialog")).toHaveCount(0);
  await page.keyboard.press("Enter");
  await choose(button(page.getByRole("dialog"), "Cordon"));
  await expect(title(page)).toContainText("cordoned");
});

test("times are local, and UTC on request", async ({ page }) => {
  await signIn(page, mesh(), "observe", "/audit?action=sessions.begin");
  const time = page.locator("tbody time").first();
  const hour = new Date((await time.getAttribute("datetime")) ?? "").getUTCHours();
  const at = (hours: number, zone: string) => new RegExp(` ${String(hours % 24).padStart(2, "0")}:\\d+:\\d+ ${zone}`);
  await expect(time).toHaveText(at(hour + 9, "GMT\\+9"));
  await page.getByLabel("Times").selectOption("UTC");
  await page.reload();
  await expect(time).toHaveText(at(hour, "UTC"));
});

test("a burst of changes causes few reads, and the list ends up complete", async ({ page }) => {
  await signIn(page, mesh(), "observe", "/peers?status=ACTIVE");
  await expect(liveIndicator(page)).toHaveText("Live");
  let reads = 0;
  page.on("request", (request) => {
    if (request.url().includes("/meshkit/peers?")) reads++;
  });
  const started = Date.now();
  for (let index = 100; index < 190; index++) await mesh().register(`a-${index}`);
  await expect(page.getByRole("link", { name: "a-149" })).toBeVisible();
  expect(reads).toBeLessThanOrEqual(2 + (Date.now() - started) / 150);
  await button(page, "Show more").click();
  await expect(page.getByRole("link", { name: "a-189" })).toBeVisible();
});

test("the map of many peers selects an owner by its square", async ({ page }) => {
  for (let index = 10; index < 70; index++) await mesh().register(`big-${index}`, { labels: { pool: "big" } });
  await mesh().createNamespace("big", { shards: 600, selector: "pool=big" });
  await signIn(page, mesh(), "observe", "/namespaces/big");
  await expect(section(page, "Shard map")).toContainText("600 shards on 60 peers");
  const squares = page.locator(".peer-squares");
  const side = ((await squares.boundingBox())?.width ?? 0) / 60;
  await squares.click({ position: { x: 7.4 * side, y: 0.4 * side } });
  await expect(page.getByLabel("Owner")).toHaveValue("big-17");
  const owned = (await mesh().get("/meshkit/shards", { namespace: "big", owner: "big-17" })).items;
  await expect(section(page, "Shards").locator("td:first-child")).toHaveText(owned.map(({ shard }) => `big/${shard}`));
  await inspect(page, "large-map", "desktop-light");
});
