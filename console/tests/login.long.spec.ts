// `mesh login` and `mesh logout` against a real provider, whose ID tokens last a few seconds.

import { existsSync, readFileSync, statSync, writeFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { expect } from "@playwright/test";
import { test } from "./support/browser";
import { Mesh } from "./support/mesh";
import { authenticate, Provider } from "./support/provider";
import { Terminal } from "./support/terminal";

/** Nodes accept a token, and keep its watches, for this long after its expiry. */
const SKEW_S = 2;

let provider: Provider;
let mesh: Mesh;
let terminal: Terminal;

test.beforeAll(async () => {
  provider = await Provider.start({ idTokenS: 4 });
  const grants = ["sre", "orders"].map(
    (value) => `{ claim = "groups", value = "${value}", scopes = ["mesh.operate"] }`,
  );
  const variables = {
    MESHKIT_AUTH__PROVIDER: `[${provider.entry(`grant = [${grants}]`)}]`,
    MESHKIT_AUTH__CLOCK_SKEW_S: String(SKEW_S),
  };
  mesh = await Mesh.startWith(variables, "--nodes", "1");
});

test.afterAll(async () => {
  await mesh?.stop();
  provider?.stop();
});

test.beforeEach(() => {
  terminal = new Terminal(mesh);
  provider.isDown = false;
});

test.afterEach(() => {
  terminal.close();
  const outputs = terminal.commands.map(({ output }) => output);
  expect(provider.leaks(mesh, outputs)).toEqual([]);
});

test("the code flow opens the browser, ignores a foreign state, and keeps a private login", async ({ page }) => {
  const [browser, opened] = [join(terminal.home, "browser"), join(terminal.home, "opened")];
  writeFileSync(browser, `#!/bin/sh\necho "$1" >${opened}.new && /bin/mv ${opened}.new ${opened}\n`, { mode: 0o700 });
  const login = terminal.mesh(`login --issuer-ca ${provider.caFile}`, { BROWSER: browser });
  await expect.poll(() => existsSync(opened)).toBe(true);
  const url = new URL(readFileSync(opened, "utf8"));
  const foreign = await page.goto(`${url.searchParams.get("redirect_uri")}?code=x&state=foreign`);
  expect(foreign?.status()).toBe(400);
  await page.goto(url.href);
  await authenticate(page, "sam");
  await expect(page.getByText("You can close this tab")).toBeVisible();
  expect(await login.exits()).toMatch(/sam@example.com.*mesh.operate/s);

  const [file = ""] = terminal.loginFiles();
  expect([file, dirname(file)].map((path) => statSync(path).mode & 0o777)).toEqual([0o600, 0o700]);
  expect(await terminal.mesh("context show").exits()).toContain(file);
  const whoAmI = "auth can-i mesh.read -o wide";
  expect(await terminal.mesh(whoAmI).exits()).toContain("sam@example.com");
  expect(await terminal.mesh(whoAmI, { MESH_TOKEN: mesh.file.tokens.operate }).exits()).toContain("dev-operator");

  const { refresh_token } = terminal.stored();
  expect(await provider.isValid(refresh_token)).toBe(true);
  expect(await terminal.mesh("logout").exits()).toBe("Logged out.\n");
  expect([await provider.isValid(refresh_token), terminal.loginFiles()]).toEqual([false, []]);
  await terminal.mesh("status").exits(4);
});

test("the device flow signs in with a code", async ({ page }) => {
  const login = await terminal.loginOnDevice(provider, page, "sam");
  expect(await login.exits()).toContain("sam@example.com");
  await terminal.waitForExpiry();
  const { refreshes } = provider;
  await terminal.mesh("peers list").exits();
  expect(provider.refreshes).toBe(refreshes + 1);
});

test("concurrent commands share a refresh, and a watch outlives tokens and an outage", async ({ page }) => {
  await (await terminal.login(provider, page, "sam")).exits();
  await terminal.waitForExpiry();
  const [before, started] = [provider.refreshes, Date.now()];
  await Promise.all(Array.from({ length: 6 }, () => terminal.mesh("peers list").exits()));
  expect(provider.refreshes - before).toBeGreaterThan(0);
  expect(provider.refreshes - before).toBeLessThanOrEqual(1 + (Date.now() - started) / 2000);

  await mesh.register("before");
  const watch = terminal.mesh("peers list --watch");
  await watch.prints(/before/);
  provider.isDown = true;
  await terminal.waitForExpiry(SKEW_S + 1);
  expect(await terminal.mesh("peers list").exits(3)).toContain("cannot refresh the login");
  await mesh.register("during");
  provider.isDown = false;
  await watch.prints(/during/);
  const refreshes = provider.refreshes;
  await expect.poll(() => provider.refreshes).toBeGreaterThan(refreshes);
  await mesh.register("after");
  await watch.prints(/after/);

  await provider.revoke(terminal.stored().refresh_token);
  expect(await watch.exits(4)).toContain("run `mesh login`");
  expect(await terminal.mesh("status").exits(4)).toContain("run `mesh login`");
});

test("logout forgets the login while the provider is down, and says that it is not revoked", async ({ page }) => {
  await (await terminal.login(provider, page, "sam")).exits();
  provider.isDown = true;
  expect(await terminal.mesh("logout").exits()).toContain("not revoked");
  expect(terminal.loginFiles()).toEqual([]);
});

test("a refused sign-in names its cause, and stores nothing", async ({ page, newPerson }) => {
  expect(await terminal.mesh("login").exits(3)).toContain("--issuer-ca");
  expect(await (await terminal.login(provider, page, "eve")).exits(4)).toContain("verified");
  expect(await (await terminal.login(provider, await newPerson(), "stranger")).exits(4)).toContain("grant");

  const declined = terminal.mesh(`login --issuer-ca ${provider.caFile}`);
  const other = await newPerson();
  await other.goto((await declined.prints(/^ {2}(https:\S+)\n/m))[0] ?? "");
  await other.getByRole("link", { name: "Cancel" }).click();
  expect(await declined.exits(4)).toContain("access_denied");
  expect(terminal.loginFiles()).toEqual([]);
});
