// Checks a page as it is: accessibility, width, and that no text became markup.

import { readFileSync } from "node:fs";
import { createRequire } from "node:module";
import { expect, type Page } from "@playwright/test";
import type axe from "axe-core";
import { DESKTOP, PHONE, test } from "./browser";

const AXE = readFileSync(createRequire(import.meta.url).resolve("axe-core/axe.min.js"), "utf8");
const SCAN_MS = 5_000;
/** If set, the folder for screenshots of every page at both widths and in both themes. */
const SCREENSHOTS = process.env.MESHKIT_SCREENSHOTS;

export const LOOKS = (
  [
    { name: "desktop-light", viewport: DESKTOP, colorScheme: "light" },
    { name: "phone-dark", viewport: PHONE, colorScheme: "dark" },
    { name: "desktop-dark", viewport: DESKTOP, colorScheme: "dark" },
    { name: "phone-light", viewport: PHONE, colorScheme: "light" },
  ] as const
).slice(0, SCREENSHOTS ? 4 : 2);

export async function inspect(page: Page, name: string, look: string): Promise<void> {
  // A test's deadline grows with the number of pages that it scans.
  test.setTimeout(test.info().timeout + SCAN_MS);
  await expect(page.locator(".loading")).toHaveCount(0);
  await page.evaluate(`window.axe || ${AXE}`);
  const violations = await page.evaluate(async () => {
    const { violations } = await (window as unknown as { axe: typeof axe }).axe.run({ resultTypes: ["violations"] });
    return violations.flatMap(({ id, nodes }) => nodes.map(({ html }) => `${id}: ${html}`));
  });
  expect.soft(violations, `accessibility of ${name}`).toEqual([]);
  const overflow = await page.evaluate(() => document.documentElement.scrollWidth - innerWidth);
  expect.soft(overflow, `sideways scrolling of ${name}`).toBeLessThanOrEqual(0);
  await expect(page.locator("#app :is(script, b, img[src=x], a[href^=javascript])")).toHaveCount(0);
  if (SCREENSHOTS)
    await page.screenshot({ path: `${SCREENSHOTS}/${look}-${name}.png`, fullPage: !name.includes("open") });
}

/** Inspects the page at each width and in each theme. */
export async function inspectLooks(page: Page, name: string): Promise<void> {
  for (const { name: look, viewport, colorScheme } of LOOKS) {
    await page.setViewportSize(viewport);
    await page.emulateMedia({ colorScheme });
    await inspect(page, name, look);
  }
  await page.setViewportSize(DESKTOP);
}
