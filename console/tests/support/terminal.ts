// A person's `mesh`, with a home directory of its own and a context that has no credential.

import { type ChildProcess, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdirSync, mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { expect, type Page } from "@playwright/test";
import { BIN, type Mesh } from "./mesh";
import { advance, authenticate, type Provider } from "./provider";

export class Command {
  /** Standard output and standard error so far. */
  output = "";
  readonly code: Promise<number>;

  constructor(readonly child: ChildProcess) {
    for (const stream of [child.stdout, child.stderr]) stream?.on("data", (chunk) => this.record(chunk));
    this.code = once(child, "close").then(([code]) => code);
  }

  private record(chunk: Buffer): void {
    this.output += chunk;
  }

  /** Waits until the output matches, and returns the pattern's groups. */
  async prints(pattern: RegExp): Promise<string[]> {
    await expect.poll(() => this.output, { intervals: [50] }).toMatch(pattern);
    return pattern.exec(this.output)?.slice(1) ?? [];
  }

  /** Waits for the exit code, and returns the output. */
  async exits(code = 0): Promise<string> {
    expect(await this.code, this.output).toBe(code);
    return this.output;
  }
}

export class Terminal {
  readonly home = mkdtempSync(join(tmpdir(), "meshkit-home-"));
  readonly commands: Command[] = [];
  private readonly folder = join(this.home, ".config/meshkit");

  constructor(mesh: Mesh) {
    const endpoints = mesh.file.clusters.flatMap(({ nodes }) => nodes).map(({ api }) => api);
    mkdirSync(this.folder, { recursive: true });
    const context = `endpoints = ${JSON.stringify(endpoints)}\nca = "${mesh.file.ca}"\n`;
    writeFileSync(join(this.folder, "context.toml"), context);
  }

  close(): void {
    for (const { child } of this.commands) child.kill();
    rmSync(this.home, { recursive: true, force: true });
  }

  /** Starts `mesh` with these words. */
  mesh(line: string, variables: Record<string, string> = {}): Command {
    const env = { HOME: this.home, ...variables };
    const command = new Command(spawn(join(BIN, "mesh"), line.split(" "), { env }));
    this.commands.push(command);
    return command;
  }

  /** Starts `mesh login`, and signs in at the address that it prints. */
  async login(provider: Provider, page: Page, name: string, flags = ""): Promise<Command> {
    const command = this.mesh(`login --issuer-ca ${provider.caFile} ${flags}`.trim());
    const [url = ""] = await command.prints(/^ {2}(https:\S+)\n/m);
    await page.goto(url);
    await authenticate(page, name);
    return command;
  }

  /** Starts `mesh login --device`, and enters its code. */
  async loginOnDevice(provider: Provider, page: Page, name: string, flags = ""): Promise<Command> {
    const command = this.mesh(`login --device --issuer-ca ${provider.caFile} ${flags}`.trim());
    const [url = "", code = ""] = await command.prints(/open (\S+) and enter the code (\S+)\n/);
    await page.goto(url);
    await page.getByRole("textbox").fill(code);
    await advance(page, "Continue");
    await advance(page, "Continue");
    await authenticate(page, name);
    return command;
  }

  loginFiles(): string[] {
    const names = readdirSync(this.folder, { recursive: true, encoding: "utf8" });
    return names.filter((name) => name.endsWith(".json")).map((name) => join(this.folder, name));
  }

  stored(): { id_token: string; refresh_token: string } {
    return JSON.parse(readFileSync(this.loginFiles()[0] ?? "", "utf8"));
  }

  /** Makes the next command refresh the login. */
  makeRefreshDue(fields = {}): void {
    writeFileSync(this.loginFiles()[0] ?? "", JSON.stringify({ ...this.stored(), refresh_at_ms: 0, ...fields }));
  }

  /** Waits until the stored ID token has been expired for this long. */
  async waitForExpiry(seconds = 0): Promise<void> {
    const { exp } = JSON.parse(Buffer.from(this.stored().id_token.split(".")[1] ?? "", "base64url").toString());
    await expect.poll(Date.now, { intervals: [50] }).toBeGreaterThan((exp + seconds) * 1000);
  }
}
