// Elastic namespaces: splits and merges by hand, and a hot key that the leader isolates and gives readers.

import { createHash } from "node:crypto";
import { expect, type Locator } from "@playwright/test";
import type { Shard } from "../src/api/types";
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
} from "./support/browser";
import { inspect, LOOKS } from "./support/inspect";

const KEY = "customer-17";
const HASH = createHash("sha256").update(`meshkit.key\0${KEY}`).digest("hex").slice(0, 16);
/** The load of all other keys together, and that of the hot key, which is only read. */
const [EVEN_LOAD, HOT_LOAD] = [30_000, 20_000];

const mesh = sharedMesh(["--nodes", "1"], (mesh) => mesh.set({ "rebalance.newcomers": "off" }));

async function shardsOf(namespace: string): Promise<Shard[]> {
  return (await mesh().get("/meshkit/shards", { namespace, limit: "1000" })).items;
}

/** Returns a peer's part of an even load and of the hot key. */
function reportOf(peer: string, shards: Shard[]): object {
  const held = shards.filter(({ owner, readers }) => owner === peer || readers.includes(peer));
  const rangeLoads = held.map(({ namespace, shard, token, range: { first = "", last = "" } = {}, readers }) => {
    const width = (Number.parseInt(last, 16) - Number.parseInt(first, 16)) / 2 ** 64;
    const readLoad = first <= HASH && HASH <= last ? Math.round(HOT_LOAD / (readers.length + 1)) : 0;
    const octiles = readLoad ? Buffer.from(HASH.repeat(7), "hex").toString("base64") : "";
    const load = Math.round(width * EVEN_LOAD) + readLoad;
    return { namespace, shard, epoch: token?.shardEpoch, load, readLoad, octiles };
  });
  rangeLoads.sort((a, b) => b.load - a.load);
  return { capacity: 100_000, load: rangeLoads.reduce((total, { load }) => total + load, 0), rangeLoads };
}

async function commit(dialog: Locator): Promise<void> {
  await expect(submitButton(dialog)).toBeEnabled();
  await mesh().shell(`${await shownCommand(dialog)} --dry-run`);
  await submit(dialog);
}

test("a shard is split and merged, and another tab follows", async ({ page }) => {
  await mesh().createNamespace("cart", { service: "cart" });
  await mesh().send("POST", "/meshkit/namespaces/cart:policy", { rebalance: { enabled: false } });
  await mesh().addReportingPeer("cart", "cart-1", async () => ({}));
  await signIn(page, mesh(), "admin", "/namespaces");
  await expect(page.getByRole("row", { name: "cart" })).toContainText("elastic");
  const other = await page.context().newPage();
  await other.goto(mesh().url(`/namespaces/cart?colour=load&key=${KEY}`));
  const map = section(other, "Shard map");
  await expect(map).toContainText("16 shards on 1 peer");
  for (const name of ["Shard map", "Heat map"]) await expect(section(other, name)).toContainText("knows no load");
  await inspect(other, "no-load", "desktop-light");

  await test.step("a cut outside the range is refused, and one inside leaves a hole in the numbers", async () => {
    await page.goto(mesh().url("/shards/cart/0"));
    await expect(section(page, "Details")).toContainText("0fffffffffffffff");
    const dialog = await openAction(page, "Split", { Cuts: "f000000000000000" });
    await expect(dialog).toContainText("invalid_argument");
    await expect(submitButton(dialog)).toBeDisabled();
    await dialog.getByLabel("Cuts").fill("0400000000000000, 0800000000000000");
    await expect(dialog).toContainText("shard/cart/17 created: 0400–07ff");
    await inspect(page, "open-split", "desktop-light");
    await commit(dialog);
    await expect(page).toHaveURL(mesh().url("/namespaces/cart"));
    await expect(map).toContainText("18 shards on 1 peer");
    await expect(section(other, "Shards").locator("tbody tr").first()).toContainText("cart/1");
  });

  await test.step("a merge offers both neighbours, and reuses the free number", async () => {
    await page.goto(mesh().url("/shards/cart/17"));
    const dialog = await openAction(page, "Merge");
    await expect(dialog.getByRole("option")).toHaveText(["cart/16", "cart/18"]);
    await dialog.getByLabel("Neighbour").selectOption("cart/18");
    await expect(dialog).toContainText("shard/cart/0 created: 0400–0fff");
    await commit(dialog);
    await expect(map).toContainText("17 shards on 1 peer");
    await expect(section(other, "Shards").locator("tbody tr").first()).toContainText(/cart\/0.*0400–0fff/);
  });

  await test.step("a key gets its own shard, which cannot be split again", async () => {
    await page.goto(mesh().url(`/namespaces/cart?key=${KEY}`));
    await section(page, "Locate a key").getByRole("link").first().click();
    await commit(await openAction(page, "Split", { Key: KEY }));
    await expect(map).toContainText("19 shards on 1 peer");
    await section(other, "Locate a key").getByRole("link").first().click();
    await expect(section(other, "Details")).toContainText("one key");
    await expect(button(other, "Merge")).toBeVisible();
    await expect(button(other, "Split")).toHaveCount(0);
  });
});

test("a hot key is isolated and gets readers while the page is open", async ({ page }) => {
  test.slow();
  // The peers acknowledge no move, so they join before the shards are placed. A first namespace declares their service.
  await mesh().createNamespace("news-first", { service: "news", shards: 1 });
  let shards = async (): Promise<Shard[]> => [];
  for (const peer of ["news-1", "news-2", "news-3", "news-4"]) {
    await mesh().addReportingPeer("news", peer, async () => reportOf(peer, await shards()));
  }
  await mesh().createNamespace("news", { service: "news", elastic: { readersMax: 3 } });
  shards = () => shardsOf("news");

  await signIn(page, mesh(), "observe", `/namespaces/news?colour=load&key=${KEY}`);
  const [map, heat] = [section(page, "Shard map"), section(page, "Heat map")];
  await expect(map).toContainText(/news-\d carries \d{3} % of its fair share/, { timeout: 30_000 });
  await expect(map.locator(".readout")).toContainText(`${HASH}, one key`, { timeout: 60_000 });
  await expect(section(page, "Locate a key")).toContainText(/It has \d reader/, { timeout: 60_000 });
  for (const kind of ["SPLIT", "READERS"]) await expect(heat.locator(`[data-kind=${kind}]`)).not.toHaveCount(0);
  const row = (Number.parseInt(HASH.slice(0, 2), 16) & ~1).toString(16).padStart(2, "0");
  await expect(heat.locator(".readout")).toContainText(`Hottest hashes: ${row}00`);

  await heat.getByText(/List \d+ change/).click();
  await page.evaluate(() => scrollTo(0, 0));
  for (const { name, viewport, colorScheme } of LOOKS) {
    await page.setViewportSize(viewport);
    await page.emulateMedia({ colorScheme });
    await inspect(page, "elastic-namespace", name);
  }
  await section(page, "Locate a key").getByRole("link").first().click();
  await expect(page.locator("[data-label=Readers]").getByRole("link")).not.toHaveCount(0);
  await inspect(page, "elastic-shard", LOOKS.at(-1)?.name ?? "");
});
