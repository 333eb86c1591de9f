// Sign-in through real providers, and the console of a team whose rights are limited to its service.

import { expect, type Page } from "@playwright/test";
import { button, DESKTOP, liveIndicator, openAction, PHONE, section, submit, test, title } from "./support/browser";
import { inspect } from "./support/inspect";
import { Mesh } from "./support/mesh";
import { authenticate, Provider } from "./support/provider";
import { Terminal } from "./support/terminal";

let company: Provider;
let partner: Provider;
let mesh: Mesh;
let terminal: Terminal;
let follower = 0;
/** The addresses that the browsers have requested. */
const urls: string[] = [];

test.beforeAll(async () => {
  [company, partner] = await Promise.all([Provider.start(), Provider.start({ cliNeedsSecret: true })]);
  const entries = [
    company.entry(`grant = [{ claim = "groups", value = "orders", scopes = ["mesh.operate:service/orders"] }]`),
    partner.entry(`subject_prefix = "partner:", grant = [{ claim = "groups", value = "sre", scopes = ["mesh.read"] }]`),
  ];
  mesh = await Mesh.startWith({ MESHKIT_AUTH__PROVIDER: `[${entries}]` });
  for (const provider of [company, partner]) provider.register(mesh);
  follower = ((await mesh.get("/meshkit/status")).leader?.id ?? 0) % 3;
  for (const service of ["orders", "carts"]) {
    await mesh.shell(`mesh namespaces create ${service} --service ${service} --shards 2 --wait`);
  }
  await mesh.shell("mesh namespaces policy orders --approvals operator");
  await Promise.all([mesh.join("orders", "orders-1"), mesh.join("orders", "orders-2"), mesh.join("carts", "carts-1")]);
});

test.afterAll(async () => {
  await mesh?.stop();
  for (const provider of [company, partner]) provider?.stop();
});

test.beforeEach(() => {
  terminal = new Terminal(mesh);
});

test.afterEach(() => {
  terminal.close();
  const texts = [...urls, ...terminal.commands.map(({ output }) => output)];
  expect([company, partner].flatMap((provider) => provider.leaks(mesh, texts))).toEqual([]);
});

async function signOn(page: Page, name: string, path = "", node = 0, provider = company): Promise<void> {
  page.on("request", (request) => urls.push(request.url()));
  await page.goto(mesh.url(path, node));
  await page.getByRole("link", { name: `Sign in with ${new URL(provider.issuer).host}` }).click();
  await authenticate(page, name);
}

test("a person acts in their service, is refused outside it, and needs a colleague's approval", async ({
  page,
  newPerson,
}) => {
  await test.step("sign in at a follower, and return to the same page", async () => {
    await signOn(page, "ann", "/shards/orders/0", follower);
    await expect(title(page)).toContainText("orders/0");
    await expect(page.getByRole("navigation")).toContainText("ann@example.com");
    await expect(page.getByRole("navigation")).toContainText("mesh.operate:service/orders");
    await expect(liveIndicator(page)).toHaveText("Live");
    expect(await page.evaluate(() => [localStorage.length, sessionStorage.length, document.cookie])).toEqual([
      0,
      0,
      "",
    ]);
  });

  await test.step("act in the own service, and be refused in another", async () => {
    await page.goto(mesh.url("/peers/orders-2", follower));
    await submit(await openAction(page, "Cordon"));
    await submit(await openAction(page, "Uncordon"));
    await page.goto(mesh.url("/peers/carts-1", follower));
    await expect(page.getByRole("alert").first()).toContainText("scope_missing");
    await expect(button(page, "Cordon")).toBeHidden();
    await inspect(page, "limited-refusal", "desktop-light");
  });

  await test.step("a drain requested with `mesh` is the same person's in the console", async () => {
    await (await terminal.login(company, await newPerson(), "ann", `--issuer ${company.issuer}`)).exits();
    expect(await terminal.mesh("peers cordon carts-1").exits(4)).toContain("scope_missing");
    expect(await terminal.mesh("peers drain orders-1 --reason upgrade --yes").exits()).toMatch(/approval/);
    await page.goto(mesh.url("", follower));
    await page.getByRole("link", { name: "ann@example.com asks for" }).click();
    const dialog = await openAction(page, "Approve");
    await expect(dialog.getByRole("alert")).toContainText("approval_own");
    await button(dialog, "Close").click();
  });

  await test.step("a colleague approves on a phone", async () => {
    const colleague = await newPerson();
    await colleague.setViewportSize(PHONE);
    await signOn(colleague, "bob");
    await section(colleague, "Needs attention").getByRole("link", { name: "ann@example.com asks for" }).click();
    await submit(await openAction(colleague, "Approve"));
    await page.goto(mesh.url("/peers/orders-1", follower));
    await expect(title(page)).toContainText("drained");
    await expect(section(page, "History")).toContainText("bob@example.com");
  });

  const trail = (await mesh.get("/meshkit/audit", { actor: "ann@example.com" })).items.map(({ action }) => action);
  expect(trail).toEqual(expect.arrayContaining(["sessions.begin", "peers.cordon", "peers.drain"]));
});

test("every page works with limited rights, and shows nothing of another service", async ({ page }) => {
  await page.setViewportSize(PHONE);
  await page.goto(mesh.url());
  await expect(page.getByRole("link", { name: "Sign in with" })).toHaveCount(2);
  await inspect(page, "providers", "phone-light");
  await page.setViewportSize(DESKTOP);
  await inspect(page, "providers", "desktop-light");
  await signOn(page, "ann");
  await expect(liveIndicator(page)).toHaveText("Live");
  const refused: string[] = [];
  page.on("response", (response) => response.status() >= 400 && refused.push(response.url()));
  // Each page with a text that it must show.
  const pages = {
    "": "Quorum",
    "/services": "Keys served",
    "/services/orders": "Keys served",
    "/why/orders?key=k": "token",
    "/peers": "orders-2",
    "/peers/orders-2": "peers.join",
    "/namespaces": "orders",
    "/namespaces/orders?key=k": "2 shards",
    "/shards": "orders/1",
    "/shards/orders/1": "History",
    "/operations": "Operations",
    "/approvals": "Pending requests",
    "/plans": "Rebalancer",
    "/replication": "Replication",
    "/audit": "orders-2",
    "/settings": "approvals.peers.drain",
  };
  for (const [path, text] of Object.entries(pages)) {
    await page.goto(mesh.url(path));
    await expect(page.getByRole("main"), path).toContainText(text);
    await expect(page.locator(".loading")).toHaveCount(0);
    await expect(page.getByRole("main"), path).not.toContainText("carts");
    if (!path) await inspect(page, "limited-overview", "desktop-light");
  }
  await page.goto(mesh.url("/plans"));
  const dialog = await openAction(page, "Plan rebalance", { Namespace: "orders" });
  await expect(dialog).toContainText("--namespace orders");
  await expect(dialog.locator(".dry-run")).toHaveAttribute("aria-busy", "false");
  expect(refused).toEqual([]);
  await dialog.getByLabel("Namespace").fill("carts");
  await expect(dialog.getByRole("alert")).toContainText("scope_missing");
  await button(dialog, "Close").click();
  await page.setViewportSize(PHONE);
  await button(page, "More").click();
  await inspect(page, "limited-open-menu", "phone-light");
});

test("a callback works once, and only in the browser that began the sign-in", async ({ page, newPerson }) => {
  await signOn(page, "ann");
  await button(page, "Sign out").click();
  await expect(title(page)).toHaveText("Sign in");
  const callback = urls.findLast((url) => url.includes("/meshkit/login/callback?")) ?? "";
  const other = await newPerson();
  // This browser has a sign-in of its own under way.
  await other.goto(`${mesh.node().api}/meshkit/login/start?${new URLSearchParams({ issuer: company.issuer })}`);
  for (const browser of [page, other]) {
    expect((await browser.goto(callback))?.status()).toBe(401);
    await expect(browser.getByRole("alert")).toContainText("already used");
    await browser.getByRole("link", { name: "Back to the sign-in page" }).click();
    await expect(title(browser)).toHaveText("Sign in");
  }
});

for (const [name, cause] of [
  ["eve", "verified"],
  ["stranger", "grant"],
] as const) {
  test(`the refusal of ${name} names its cause, and begins no session`, async ({ page }) => {
    await page.setViewportSize(PHONE);
    await signOn(page, name);
    await expect(page.getByRole("alert")).toContainText(cause);
    await inspect(page, `refusal-${cause}`, "phone-light");
    await page.goto(mesh.url());
    await expect(title(page)).toHaveText("Sign in");
  });
}

test("a second provider has its own subjects, and `mesh login` sends its client secret", async ({
  page,
  newPerson,
}) => {
  await signOn(page, "sam", "", 0, partner);
  await expect(page.getByRole("navigation")).toContainText("partner:sam@example.com");
  expect(await terminal.mesh("login").exits(2)).toContain(`--issuer: ${company.issuer}, ${partner.issuer}`);
  const flags = `--issuer ${partner.issuer} --client-secret-file ${partner.secretFile}`;
  const login = await terminal.login(partner, await newPerson(), "sam", flags);
  expect(await login.exits()).toContain("partner:sam@example.com");
});
