// Browser sessions for tests. Every test fails on a script error or a violation of the content security policy.

import { basename, join } from "node:path";
import { type BrowserContext, test as base, expect, type Locator, type Page } from "@playwright/test";
import { Mesh, type Role } from "./mesh";

/** A folder with a fresh bundle, which replaces the one that the nodes embed. */
const FILES = process.env.MESHKIT_CONSOLE_FILES;

export const PHONE = { width: 390, height: 844 };
export const DESKTOP = { width: 1360, height: 900 };

/** `newPerson` opens a page with its own cookies. */
export const test = base.extend<{ newPerson: () => Promise<Page> }>({
  newPerson: async ({ browser, hasTouch }, use) => {
    const faults: string[] = [];
    const contexts: BrowserContext[] = [];
    await use(async () => {
      const context = await browser.newContext({ viewport: DESKTOP, hasTouch });
      contexts.push(context);
      context.on("weberror", (error) => faults.push(String(error.error())));
      await context.exposeFunction("reportViolation", (text: string) => faults.push(text));
      await context.addInitScript(
        `addEventListener("securitypolicyviolation", (e) => reportViolation(e.violatedDirective + " " + e.blockedURI))`,
      );
      if (FILES) {
        await context.route("**/console/assets/*", (route) =>
          route.fulfill({ path: join(FILES, basename(route.request().url())) }),
        );
      }
      return context.newPage();
    });
    for (const context of contexts) await context.close();
    expect(faults).toEqual([]);
  },
  page: async ({ newPerson }, use) => use(await newPerson()),
});

/** Starts one mesh for the tests of a file, and returns its getter. */
export function sharedMesh(args: string[], prepare?: (mesh: Mesh) => Promise<void>): () => Mesh {
  let mesh: Mesh;
  test.beforeAll(async () => {
    mesh = await Mesh.start(...args);
    await prepare?.(mesh);
  });
  test.afterAll(() => mesh?.stop());
  return () => mesh;
}

export async function signIn(page: Page, mesh: Mesh, role: Role, path = "", node = 0): Promise<void> {
  await page.goto(mesh.url(path, node));
  await page.getByLabel("Token", { exact: true }).fill(mesh.file.tokens[role]);
  await page.getByRole("button", { name: "Sign in" }).click();
  await expect(page.getByRole("navigation")).toBeVisible();
}

export function button(within: Page | Locator, name: string): Locator {
  return within.getByRole("button", { name, exact: true });
}

export function section(page: Page, name: string): Locator {
  return page.getByRole("region", { name, exact: true });
}

/** The heading of the page, with its badges. */
export function title(page: Page): Locator {
  return page.locator(".page-title");
}

export function liveIndicator(page: Page): Locator {
  return page.getByRole("banner").getByRole("status");
}

/** Opens the dialog of an action, and fills its fields by label. */
export async function openAction(page: Page, name: string, fields: Record<string, string> = {}): Promise<Locator> {
  await button(page, name).click();
  const dialog = page.getByRole("dialog");
  for (const [label, value] of Object.entries(fields)) await dialog.getByLabel(label).fill(value);
  return dialog;
}

export function submitButton(dialog: Locator): Locator {
  return dialog.locator("[type=submit]");
}

export async function submit(dialog: Locator): Promise<void> {
  await submitButton(dialog).click();
  await expect(dialog).toBeHidden();
}

export function shownCommand(dialog: Locator): Promise<string> {
  return dialog.locator(".command code").innerText();
}
