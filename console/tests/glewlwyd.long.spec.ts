// Sign-in at Glewlwyd, a second real provider. The person uses its API instead of its pages.

import { generateKeyPairSync } from "node:crypto";
import { existsSync, writeFileSync } from "node:fs";
import { machine } from "node:os";
import { dirname, join } from "node:path";
import { type APIRequestContext, expect, request, test } from "@playwright/test";
import { Mesh, run } from "./support/mesh";
import { Server } from "./support/server";
import { Terminal } from "./support/terminal";

const SCOPES = ["openid", "email", "profile"];

let glewlwyd: Server;
let browser: APIRequestContext;
let mesh: Mesh;
let terminal: Terminal;

async function call(method: string, path: string, data: object): Promise<void> {
  const response = await browser.fetch(`${glewlwyd.origin}/api/${path}`, { method, data });
  expect(response.status(), `${path}: ${await response.text()}${glewlwyd.output}`).toBe(200);
}

async function startGlewlwyd(): Promise<void> {
  const unpacked = join(dirname(glewlwyd.program), "root");
  const usr = existsSync(unpacked) ? join(unpacked, "usr") : "/usr";
  const script =
    "import sqlite3, sys; sqlite3.connect('db').executescript(f'BEGIN; {open(sys.argv[1]).read()} COMMIT;')";
  await run("python3", ["-c", script, `${usr}/share/dbconfig-common/data/glewlwyd/install/sqlite3`], {
    cwd: glewlwyd.directory,
  });
  const modules = `${usr}/lib/glewlwyd`;
  const configuration = `port=${glewlwyd.port}; bind_address="127.0.0.1"; external_url="${glewlwyd.origin}";
    login_url="login.html"; api_prefix="api"; log_mode="console"; log_level="DEBUG";
    user_module_path="${modules}/user"; user_middleware_module_path="."; client_module_path="${modules}/client";
    user_auth_scheme_module_path="${modules}/scheme"; plugin_module_path="${modules}/plugin";
    use_secure_connection=true; secure_connection_key_file="server.key"; secure_connection_pem_file="server.crt";
    database={ type="sqlite3"; path="db"; };`;
  writeFileSync(join(glewlwyd.directory, "conf"), configuration);
  await glewlwyd.start(["--config-file=conf"], { LD_LIBRARY_PATH: `${usr}/lib/${machine()}-linux-gnu` });
}

/** Signs in as the administrator of a new database. */
const becomeAdmin = () => call("POST", "auth/", { username: "admin", password: "password" });

async function enableOidc(iss: string): Promise<void> {
  const { privateKey, publicKey } = generateKeyPairSync("rsa", { modulusLength: 2048 });
  const parameters = {
    iss,
    "jwt-type": "rsa",
    "jwt-key-size": "512",
    key: privateKey.export({ type: "pkcs8", format: "pem" }),
    cert: publicKey.export({ type: "spki", format: "pem" }),
    "access-token-duration": 3600,
    "refresh-token-duration": 3600,
    "code-duration": 600,
    "refresh-token-one-use": "always",
    "auth-type-code-enabled": true,
    "auth-type-refresh-enabled": true,
    "auth-type-device-enabled": true,
    "device-authorization-interval": 1,
    "pkce-allowed": true,
    "pkce-required": true,
    "allowed-scope": SCOPES,
    "name-claim": "mandatory",
    "subject-type": "public",
  };
  await call("POST", "mod/plugin/", { module: "oidc", name: "oidc", display_name: "oidc", parameters });
  for (const name of SCOPES.slice(1)) await call("POST", "scope/", { name, password_required: true });
  await call("POST", "user/", { username: "sam", name: "Sam", password: "secret-1", scope: SCOPES });
}

/** Registers a redirect URI, which Glewlwyd compares with its port. Then signs the person in. */
async function signIn(redirectUri: string): Promise<void> {
  await becomeAdmin();
  const authorization_type = ["code", "refresh_token", "device_authorization"];
  await call("PUT", "client/mesh", {
    redirect_uri: [redirectUri],
    authorization_type,
    enabled: true,
    confidential: false,
  });
  await call("POST", "auth/", { username: "sam", password: "secret-1" });
  await call("PUT", "auth/grant/mesh", { scope: SCOPES.join(" ") });
}

async function authorize(url: string): Promise<void> {
  await signIn(new URL(url).searchParams.get("redirect_uri") ?? "");
  const response = await browser.get(`${url}&g_continue`);
  expect(response.status(), `${response.url()} ${await response.text()}${glewlwyd.output}`).toBe(200);
}

test.beforeAll(async () => {
  [glewlwyd, browser] = await Promise.all([
    Server.prepare("glewlwyd"),
    request.newContext({ ignoreHTTPSErrors: true }),
  ]);
  const issuer = `${glewlwyd.origin}/api/oidc`;
  await startGlewlwyd();
  await becomeAdmin();
  await enableOidc(issuer);
  await call("POST", "client/", { client_id: "mesh", scope: [] });
  const keys = `issuer = "${issuer}", client_id = "mesh", ca_file = "${glewlwyd.directory}/ca.crt", subject_claim = "sub"`;
  const grant = `{ claim = "name", value = "Sam", scopes = ["mesh.operate"] }`;
  mesh = await Mesh.startWith({ MESHKIT_AUTH__PROVIDER: `[{ ${keys}, grant = [${grant}] }]` }, "--nodes", "1");
  terminal = new Terminal(mesh);
});

test.afterAll(async () => {
  terminal?.close();
  await Promise.all([mesh?.stop(), browser?.dispose()]);
  glewlwyd?.stop();
});

test("the code flow signs in, and the login outlasts refreshes", async () => {
  const login = terminal.mesh(`login --issuer-ca ${glewlwyd.directory}/ca.crt`);
  await authorize((await login.prints(/^ {2}(https:\S+)\n/m))[0] ?? "");
  expect(await login.exits()).toContain("mesh.operate");
  for (let round = 0; round < 2; round++) {
    const before = terminal.stored().refresh_token;
    terminal.makeRefreshDue();
    await terminal.mesh("peers list").exits();
    expect(terminal.stored().refresh_token).not.toBe(before);
  }
});

test("the device flow signs in", async () => {
  await signIn("https://localhost/unused");
  const login = terminal.mesh(`login --device --issuer-ca ${glewlwyd.directory}/ca.crt`);
  const [url, code] = await login.prints(/open (\S+) and enter the code (\S+)\n/);
  await browser.get(`${url}?code=${code}&g_continue`, { maxRedirects: 0 });
  expect(await login.exits()).toContain("mesh.operate");
});

test("the console gets a session", async () => {
  const params = { issuer: `${glewlwyd.origin}/api/oidc` };
  const start = await browser.get(`${mesh.node().api}/meshkit/login/start`, { params, maxRedirects: 0 });
  await authorize(start.headers().location ?? "");
  expect(await (await browser.get(`${mesh.node().api}/meshkit/session`)).text()).toContain("mesh.operate");
});
