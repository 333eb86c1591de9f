// A real OpenID Connect provider on loopback, with a CA of its own. Its form accepts any name and password.

import { generateKeyPairSync, randomUUID } from "node:crypto";
import { once } from "node:events";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { createServer, type Server } from "node:https";
import type { AddressInfo } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { Page } from "@playwright/test";
import Oidc, { type ClientMetadata, type Configuration, type KoaContextWithOIDC } from "oidc-provider";
import { button } from "./browser";
import { BIN, type Mesh, run } from "./mesh";

const GROUPS: Record<string, string[]> = { ann: ["orders"], bob: ["orders"], eve: ["orders"], sam: ["sre"] };
/** The person whose e-mail address is not verified. */
const UNVERIFIED = "eve";
const HOUR_S = 3600;

interface Options {
  idTokenS?: number;
  /** Makes `mesh login` send the client secret, as Google does. */
  cliNeedsSecret?: boolean;
  /** Further properties of both applications. */
  client?: Partial<ClientMetadata>;
}

type Middleware = (context: KoaContextWithOIDC, next: () => Promise<void>) => Promise<void>;

/** Writes `ca.crt`, and `server.crt` and `server.key` for localhost. */
export async function createCertificates(cwd: string): Promise<void> {
  const certs = (line: string) => run(join(BIN, "meshkit-node"), ["certs", ...line.split(" ")], { cwd });
  await certs("ca --mesh id --out ca");
  await certs("node --ca ca.crt --ca-key ca.key --mesh id --cluster id --node 1 --host localhost --out server");
}

export class Provider {
  private readonly directory = mkdtempSync(join(tmpdir(), "meshkit-provider-"));
  private readonly key = generateKeyPairSync("rsa", { modulusLength: 2048 }).privateKey.export({ format: "jwk" });
  private readonly secret = randomUUID();
  private server!: Server;
  private oidc!: Oidc;
  readonly caFile = join(this.directory, "ca.crt");
  readonly secretFile = join(this.directory, "secret");
  /** The client secret, and every token that was issued. */
  readonly secrets: string[] = [this.secret];
  /** The addresses of all requests. */
  readonly urls: string[] = [];
  refreshes = 0;
  isDown = false;
  issuer = "";
  /** Imitates the reported behaviour of another provider. */
  quirk?: Middleware;

  private constructor(private readonly options: Options) {}

  static async start(options: Options = {}): Promise<Provider> {
    const provider = new Provider(options);
    const cwd = provider.directory;
    await createCertificates(cwd);
    writeFileSync(provider.secretFile, `${provider.secret}\n`, { mode: 0o600 });
    const [cert, key] = ["server.crt", "server.key"].map((name) => readFileSync(join(cwd, name)));
    provider.server = createServer({ cert, key }, (request, response) => {
      provider.urls.push(request.url ?? "");
      if (provider.isDown) request.socket.destroy();
      else provider.oidc.callback()(request, response);
    });
    await once(provider.server.listen(0, "127.0.0.1"), "listening");
    // Nodes are at 127.0.0.1, so the browser comes back from another site, as it does in production.
    provider.issuer = `https://localhost:${(provider.server.address() as AddressInfo).port}`;
    provider.register();
    return provider;
  }

  stop(): void {
    this.server.close().closeAllConnections();
    rmSync(this.directory, { recursive: true, force: true });
  }

  /** Returns the provider's entry in the nodes' `auth.provider`, with these further keys. */
  entry(keys: string): string {
    const files = `ca_file = "${this.caFile}", client_secret_file = "${this.secretFile}"`;
    const clients = `client_id = "console", cli_client_id = "cli", login_scopes = ["openid", "email", "groups", "offline_access"]`;
    return `{ issuer = "${this.issuer}", ${files}, ${clients}, ${keys} }`;
  }

  /** Starts the provider afresh, with the redirect URIs of a mesh and its proxies. Its key stays. */
  register(mesh?: Mesh, ...proxies: string[]): void {
    const nodes = mesh?.file.clusters.flatMap(({ nodes }) => nodes) ?? [];
    const origins = [...nodes.map(({ api }) => api), ...proxies];
    this.oidc = new Oidc(this.issuer, this.configuration(origins.map((origin) => `${origin}/meshkit/login/callback`)));
    this.oidc.use(async (context, next) => {
      await (this.quirk ? this.quirk(context as KoaContextWithOIDC, next) : next());
      // The provider's pages would load a font from the internet.
      if (typeof context.body === "string") context.body = context.body.replace(/@import url\(.*?\);/g, "");
    });
    this.oidc.on("grant.success", ({ body, oidc }: KoaContextWithOIDC) => {
      const tokens = Object.entries(body as Record<string, string>).filter(([name]) => name.endsWith("_token"));
      this.secrets.push(...tokens.map(([, token]) => token));
      if (oidc.params?.grant_type === "refresh_token") this.refreshes++;
    });
  }

  private configuration(redirectUris: string[]): Configuration {
    const cli: ClientMetadata = {
      client_id: "cli",
      application_type: "native",
      redirect_uris: ["http://127.0.0.1/callback"],
      grant_types: ["authorization_code", "refresh_token", "urn:ietf:params:oauth:grant-type:device_code"],
      ...(this.options.cliNeedsSecret ? { client_secret: this.secret } : { token_endpoint_auth_method: "none" }),
    };
    return {
      clients: [cli, { client_id: "console", client_secret: this.secret, redirect_uris: redirectUris }].map(
        (client) => ({ ...client, ...this.options.client }),
      ),
      enabledJWA: { idTokenSigningAlgValues: ["RS256", "RS512", "PS256"] },
      jwks: { keys: [this.key] },
      cookies: { keys: [this.secret] },
      claims: { openid: ["sub"], email: ["email", "email_verified"], groups: ["groups"] },
      features: { deviceFlow: { enabled: true }, revocation: { enabled: true } },
      pkce: { required: () => true },
      // Each refresh token works once. A second use ends the login.
      rotateRefreshToken: true,
      ttl: { IdToken: this.options.idTokenS ?? HOUR_S },
      findAccount: (_, name) => ({
        accountId: name,
        claims: () => ({
          sub: name,
          email: `${name}@example.com`,
          email_verified: name !== UNVERIFIED,
          groups: GROUPS[name] ?? [],
        }),
      }),
    };
  }

  async isValid(refreshToken: string): Promise<boolean> {
    return Boolean(await this.oidc.RefreshToken.find(refreshToken));
  }

  /** Ends a login, as the provider's administrator would. */
  async revoke(refreshToken: string): Promise<void> {
    await (await this.oidc.RefreshToken.find(refreshToken))?.destroy();
  }

  /** Returns the secrets that the texts, the provider's addresses or the nodes' logs contain. */
  leaks(mesh: Mesh, texts: string[]): string[] {
    const logs = mesh.file.clusters.flatMap(({ nodes }) => nodes).map(({ log }) => readFileSync(log, "utf8"));
    const all = [...texts, ...this.urls, ...logs, mesh.output].join("\n");
    return this.secrets.filter((secret) => all.includes(secret));
  }
}

/** Fills the provider's form, and gives consent as often as it asks. */
export async function authenticate(page: Page, name: string): Promise<void> {
  await page.getByPlaceholder("Enter any login").fill(name);
  await page.getByPlaceholder("and password").fill("any");
  await advance(page, "Sign-in");
  for (let round = 0; round < 2 && (await button(page, "Continue").isVisible()); round++)
    await advance(page, "Continue");
}

/** Submits a form of the provider, and waits for the next page. */
export async function advance(page: Page, label: string): Promise<void> {
  await Promise.all([page.waitForEvent("load"), button(page, label).click()]);
}
