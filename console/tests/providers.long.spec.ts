// Sign-in at providers with other habits, after a revocation, and through proxies.

import { once } from "node:events";
import { writeFileSync } from "node:fs";
import { createServer } from "node:http";
import { type AddressInfo, connect } from "node:net";
import { join } from "node:path";
import { expect, type Page } from "@playwright/test";
import { liveIndicator, openAction, submit, test } from "./support/browser";
import { Mesh } from "./support/mesh";
import { advance, authenticate, Provider } from "./support/provider";
import { Server } from "./support/server";
import { Terminal } from "./support/terminal";

let provider: Provider;
let mesh: Mesh;
let terminal: Terminal;

async function start(options: Parameters<typeof Provider.start>[0] = {}, variables = {}): Promise<void> {
  provider = await Provider.start(options);
  const entry = provider.entry(`grant = [{ claim = "groups", value = "sre", scopes = ["mesh.operate"] }]`);
  mesh = await Mesh.startWith({ MESHKIT_AUTH__PROVIDER: `[${entry}]`, ...variables }, "--nodes", "1");
  provider.register(mesh);
  terminal = new Terminal(mesh);
}

test.afterEach(async () => {
  terminal?.close();
  await mesh?.stop();
  provider?.stop();
});

async function beginSignOn(page: Page, url = mesh.url()): Promise<void> {
  await page.goto(url);
  await page.getByRole("link", { name: "Sign in with" }).click();
}

test("a provider may refuse consent prompts and offline access, and sign with RS512", async ({ page }) => {
  await start({ client: { id_token_signed_response_alg: "RS512" } });
  provider.quirk = async (context, next) => {
    const { prompt, scope, redirect_uri, state } = context.query;
    const error = prompt ? "consent_required" : scope?.includes("offline_access") && "invalid_scope";
    if (error) context.redirect(`${redirect_uri}?error=${error}&state=${state}`);
    else await next();
  };
  expect(await (await terminal.login(provider, page, "sam")).exits()).toContain("no refresh token");
  await terminal.mesh("peers list").exits();
});

test("the device flow sends PKCE and the client id, and takes PS256 and odd documents", async ({ page }) => {
  await start({ cliNeedsSecret: true, client: { id_token_signed_response_alg: "PS256" } });
  const fields: Record<string, string[]> = {};
  provider.quirk = async (context, next) => {
    await next();
    const body = context.body as Record<string, unknown>;
    fields[context.path] = Object.keys(context.oidc?.body ?? {});
    if (body?.jwks_uri) Object.assign(body, { revocation_endpoint: "", scopes_supported: "openid" });
    if (body?.expires_in) {
      context.body = JSON.stringify({ ...body, expires_in: "600", interval: "1", token_type: null, scope: ["openid"] });
      context.type = "text/plain";
    }
  };
  await (await terminal.loginOnDevice(provider, page, "sam", `--client-secret-file ${provider.secretFile}`)).exits();
  expect(fields["/device/auth"]).toEqual(expect.arrayContaining(["client_id", "code_challenge"]));
  expect(fields["/token"]).toEqual(expect.arrayContaining(["client_id", "code_verifier"]));
});

test("a refresh without an ID token keeps the login, and never replays a refresh token", async ({ page }) => {
  await start();
  await (await terminal.login(provider, page, "sam")).exits();
  const first = terminal.stored().id_token;
  for (const sendsOnRequest of [false, true]) {
    provider.quirk = async (context, next) => {
      await next();
      const isSent = sendsOnRequest && context.oidc?.body?.scope;
      if (context.path === "/token" && !isSent) Object.assign(context.body as object, { id_token: undefined });
    };
    terminal.makeRefreshDue();
    await terminal.mesh("peers list").exits();
    expect(terminal.stored().id_token !== first).toBe(sendsOnRequest);
  }
});

test("a rate limit at the refresh is an outage, and does not end the login", async ({ page }) => {
  await start();
  await (await terminal.login(provider, page, "sam")).exits();
  provider.quirk = async (context, next) => {
    if (context.path === "/token") context.status = 429;
    else await next();
  };
  terminal.makeRefreshDue({ expires_at_ms: 0 });
  expect(await terminal.mesh("peers list --request-timeout 5s").exits(3)).toContain("429");
  provider.quirk = undefined;
  await terminal.mesh("peers list").exits();
});

test("a revocation outlasts a refresh without auth_time, and a new login works", async ({ page, newPerson }) => {
  await start();
  await (await terminal.login(provider, page, "sam")).exits();
  await mesh.shell("mesh auth revoke Sam@Example.com --yes");
  terminal.makeRefreshDue();
  expect(await terminal.mesh("peers list").exits(4)).toContain("revoked");
  expect(provider.refreshes).toBe(1);
  await (await terminal.login(provider, await newPerson(), "sam")).exits();
  terminal.makeRefreshDue();
  await terminal.mesh("peers list").exits();
});

test("a session at the provider that is older than a revocation asks for the password again", async ({ page }) => {
  await start({ client: { require_auth_time: true } });
  await beginSignOn(page);
  await authenticate(page, "sam");
  await mesh.shell("mesh auth revoke sam@example.com --yes");
  await beginSignOn(page);
  await authenticate(page, "sam");
  await expect(liveIndicator(page)).toHaveText("Live");

  await mesh.shell("mesh auth revoke sam@example.com --yes");
  const login = terminal.mesh(`login --issuer-ca ${provider.caFile}`);
  await page.goto((await login.prints(/^ {2}(https:\S+)\n/m))[0] ?? "");
  await advance(page, "Continue");
  await authenticate(page, "sam");
  expect(await login.exits()).toContain("sign in again");
});

test("nodes and `mesh` reach only the provider through HTTPS_PROXY", async ({ page }) => {
  const targets: string[] = [];
  const proxy = createServer().on("connect", ({ url = "" }, socket) => {
    targets.push(url);
    const upstream = connect(Number(new URL(provider.issuer).port), "127.0.0.1");
    socket.write("HTTP/1.1 200 OK\r\n\r\n");
    for (const end of [socket, upstream]) end.on("error", () => end.destroy());
    socket.pipe(upstream).pipe(socket);
  });
  await once(proxy.listen(0, "127.0.0.1").unref(), "listening");
  const variables = {
    HTTPS_PROXY: `http://127.0.0.1:${(proxy.address() as AddressInfo).port}`,
    NO_PROXY: "example.com",
  };
  await start({}, variables);
  await expect.poll(() => targets.length).toBeGreaterThanOrEqual(2);
  await (await terminal.login(provider, page, "sam")).exits();
  const before = targets.length;
  await terminal.mesh("logout", variables).exits();
  expect(targets.length).toBe(before + 2);
  expect(new Set(targets)).toEqual(new Set([new URL(provider.issuer).host]));
});

test("behind a default nginx the console signs in, updates and changes records", async ({ page }) => {
  await start();
  const nginx = await Server.prepare("nginx");
  try {
    const folders = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map((name) => `${name}_temp_path .;`);
    const configuration = `daemon off; master_process off; pid pid; events {}
      http { access_log off; ${folders.join(" ")}
        server { listen 127.0.0.1:${nginx.port} ssl; ssl_certificate server.crt; ssl_certificate_key server.key;
          location / { proxy_pass ${mesh.node().api}; } } }`;
    writeFileSync(join(nginx.directory, "nginx.conf"), configuration);
    await nginx.start(["-p", nginx.directory, "-c", "nginx.conf", "-e", "stderr"]);
    provider.register(mesh, nginx.origin);
    await beginSignOn(page, `${nginx.origin}/console/peers`);
    await authenticate(page, "sam");
    await expect(page).toHaveURL(`${nginx.origin}/console/peers`);
    await expect(liveIndicator(page)).toHaveText("Live");
    await mesh.register("web-1");
    await page.getByRole("link", { name: "web-1" }).click();
    await submit(await openAction(page, "Cordon"));
  } finally {
    nginx.stop();
  }
});
