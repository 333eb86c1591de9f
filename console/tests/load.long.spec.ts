// The load of a fixed namespace with one overloaded peer: the shard map and the heat map.

import { expect } from "@playwright/test";
import { button, PHONE, section, sharedMesh, signIn, test } from "./support/browser";

const mesh = sharedMesh(["--nodes", "1", "--peers", "6", "--shards", "60", "--load", "hot-peer"]);

test("an overloaded peer stands out, and the map is coloured by load in order of shards", async ({ page }) => {
  await signIn(page, mesh(), "read", "/namespaces/demo");
  const map = section(page, "Shard map");
  await expect(map).toContainText(/peer-0001 carries \d{3} % of its fair share/);
  await expect(map.locator(".overloaded")).toHaveText([/peer-0001.*% of its share/]);

  await button(map, "Colour by load").click();
  await expect(page).toHaveURL(/colour=load/);
  await expect(map.locator(".readout")).toContainText(/Heaviest: demo\/\d+ on peer-0001/);
  await expect(map.locator(".overloaded .heat-3")).toBeVisible();
  await expect(map.getByRole("button", { name: "peer-0002" }).locator(".heat-3")).toHaveCount(0);
  await map.getByRole("application").click({ position: { x: 3, y: 3 } });
  await expect(map.locator(".readout")).toContainText(/^demo\/0 on/);
  await page.keyboard.press("ArrowRight");
  await map.getByRole("link", { name: "demo/1", exact: true }).click();
  await expect(page).toHaveURL(mesh().url("/shards/demo/1"));
});

test("the heat map shows a cell's figures on hover and by keyboard, and marks a move", async ({ page }) => {
  await signIn(page, mesh(), "observe", "/namespaces/demo");
  const heat = section(page, "Heat map");
  const [plot, readout] = [heat.getByRole("application"), heat.locator(".readout")];
  await expect(readout).toContainText(/Hottest hashes:.*Load [\d,]+, [\d.]+ × the mean/);
  await plot.hover({ position: { x: 1, y: 1 } });
  await expect(readout).toContainText("Hashes 0000–01ff");
  await plot.press("ArrowDown");
  await expect(readout).toContainText("Hashes 0200–03ff");
  await plot.press("Escape");
  await expect(readout).toContainText("Hottest hashes");

  const [shard] = (await mesh().get("/meshkit/shards", { owner: "peer-0002" })).items;
  await mesh().send("POST", `/meshkit/shards/demo/${shard?.shard}:move`, { to: "peer-0003" });
  await expect(plot.locator("[data-kind=MOVE]")).not.toHaveCount(0);
  await heat.getByText(/List \d+ change/).click();
  await expect(heat.locator("tbody tr").first()).toContainText(/move.*peer-0003/);
  await heat.getByLabel("Marks").uncheck();
  await expect(plot.locator(".mark")).toHaveCount(0);
});

test.describe(() => {
  test.use({ hasTouch: true });

  test("a tap on the heat map shows a cell's figures", async ({ page }) => {
    await page.setViewportSize(PHONE);
    await signIn(page, mesh(), "read", "/namespaces/demo");
    const heat = section(page, "Heat map");
    await heat.getByRole("application").tap();
    await expect(heat.locator(".readout")).toContainText(/^Hashes [78]/);
  });
});
