// Runs `meshkit-node dev`, and calls its API beside the browser.

import { type ChildProcess, execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { existsSync, mkdtempSync, readFileSync, rmSync } from "node:fs";
import { Agent, request } from "node:https";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import { promisify } from "node:util";
import { expect } from "@playwright/test";
import type { Path, Result } from "../../src/api/types";

export const run = promisify(execFile);
export const BIN = process.env.MESHKIT_BIN ?? "../target/debug";
const HEARTBEAT_MS = 500;

export type Role = "read" | "observe" | "operate" | "admin" | "admin2";

export interface MeshNode {
  id: number;
  pid: number;
  api: string;
  log: string;
  command: [string, ...string[]];
}

interface DevFile {
  ca: string;
  context: string;
  tokens: Record<Role, string>;
  clusters: { nodes: MeshNode[] }[];
}

export class Mesh {
  private readonly directory = mkdtempSync(join(tmpdir(), "meshkit-console-"));
  private readonly children: ChildProcess[] = [];
  private readonly agents: ChildProcess[] = [];
  private readonly heartbeats = new Map<string, NodeJS.Timeout>();
  private readonly secrets = new Map<string, string>();
  private agent?: Agent;
  file!: DevFile;
  /** The output of `meshkit-node dev`. */
  output = "";

  static start(...args: string[]): Promise<Mesh> {
    return Mesh.startWith({}, ...args);
  }

  /** `variables` configure the nodes. */
  static async startWith(variables: Record<string, string>, ...args: string[]): Promise<Mesh> {
    const mesh = new Mesh();
    const words = ["dev", "--data-dir", mesh.directory, "--base-port", "0", ...args];
    const dev = spawn(join(BIN, "meshkit-node"), words, { env: { ...process.env, ...variables } });
    mesh.children.push(dev);
    for (const stream of [dev.stdout, dev.stderr]) stream.on("data", (chunk) => mesh.record(chunk));
    const path = join(mesh.directory, "dev.json");
    try {
      await expect
        .poll(() => existsSync(path) || dev.exitCode !== null, { timeout: 60_000, intervals: [50] })
        .toBe(true);
      mesh.file = JSON.parse(readFileSync(path, "utf8"));
    } catch (cause) {
      await mesh.stop();
      throw new Error(`cannot start a mesh: ${mesh.output}`, { cause });
    }
    mesh.agent = new Agent({ ca: readFileSync(mesh.file.ca), keepAlive: true });
    return mesh;
  }

  private record(chunk: Buffer): void {
    this.output += chunk;
  }

  async stop(): Promise<void> {
    for (const timer of this.heartbeats.values()) clearInterval(timer);
    this.agent?.destroy();
    // A gentler signal would make an agent wait for another to take its shards.
    for (const agent of this.agents) agent.kill("SIGKILL");
    const running = this.children.filter((child) => child.exitCode === null && child.signalCode === null);
    await Promise.all(running.map((child) => child.kill() && once(child, "exit")));
    rmSync(this.directory, { recursive: true, force: true, maxRetries: 3 });
  }

  /** Nodes are numbered from 0, across all clusters. */
  node(index = 0): MeshNode {
    const node = this.file.clusters.flatMap(({ nodes }) => nodes)[index];
    if (!node) throw new Error(`the mesh has no node ${index}`);
    return node;
  }

  url(page = "", node = 0): string {
    return `${this.node(node).api}/console${page}`;
  }

  tokenFile(role: Role): string {
    return join(this.directory, "tokens", `${role}.jwt`);
  }

  kill(index: number): void {
    process.kill(this.node(index).pid, "SIGKILL");
  }

  restart(index: number): void {
    const [program, ...args] = this.node(index).command;
    const child = spawn(program, args, { stdio: "ignore" });
    this.node(index).pid = child.pid as number;
    this.children.push(child);
  }

  /** Calls the first node. Throws unless the call succeeds. */
  async send<T = { id: string }>(
    verb: string,
    path: string,
    body?: object,
    token = this.file.tokens.admin,
  ): Promise<T> {
    const headers = { Authorization: `Bearer ${token}`, "Content-Type": "application/json", "Mesh-Route": "forward" };
    const sent = request(this.node().api + path, { method: verb, headers, agent: this.agent });
    sent.end(body && JSON.stringify(body));
    const [response] = await once(sent, "response");
    const content = await text(response);
    if (response.statusCode >= 300) throw new Error(`${verb} ${path}: ${content}`);
    return JSON.parse(content);
  }

  get<P extends Path>(path: P, query: Record<string, string> = {}): Promise<Result<P>> {
    return this.send("GET", `${path}?${new URLSearchParams(query)}`);
  }

  async set(settings: Record<string, string>): Promise<void> {
    await this.send("PATCH", "/meshkit/config", { settings });
  }

  async register(id: string, fields: object = {}): Promise<void> {
    await this.send("POST", "/meshkit/peers", { id, endpoints: ["127.0.0.1:9001"], ...fields });
  }

  async createNamespace(id: string, fields: object): Promise<void> {
    await this.send("POST", "/meshkit/namespaces", { id, ...fields });
    const phase = async () => (await this.send<{ phase: string }>("GET", `/meshkit/namespaces/${id}`)).phase;
    await expect.poll(phase, { timeout: 120_000 }).toBe("ACTIVE");
  }

  /** Registers a peer that sends heartbeats and acknowledges no move, so that its moves stay in flight. */
  async addStalledPeer(id: string, labels: Record<string, string>): Promise<void> {
    await this.register(id, { labels });
    const out = join(this.directory, `${id}.jwt`);
    const key = join(this.directory, "jwt.key");
    await run(join(BIN, "meshkit-node"), ["certs", "token", "--key", key, "--mesh", "dev", "--peer", id, "--out", out]);
    await this.keepAlive(id, readFileSync(out, "utf8").trim(), async () => ({}));
  }

  /** Joins a peer that accepts ranges, sends `report` in its heartbeats, and acknowledges no move. */
  async addReportingPeer(service: string, id: string, report: () => Promise<object>): Promise<void> {
    const request = { id, endpoints: [`127.0.0.1:${9001 + this.secrets.size}`], acceptsRanges: true };
    const { secret } = await this.send<{ secret: string }>("POST", `/meshkit/services/${service}:join`, request);
    this.secrets.set(id, secret);
    await this.keepAlive(id, secret, report);
  }

  /** Ends a reporting peer. */
  async leave(id: string, request: { crashed?: boolean } = {}): Promise<void> {
    this.silence(id);
    await this.send("POST", `/meshkit/peers/${id}:leave`, request, this.secrets.get(id));
  }

  private async keepAlive(id: string, token: string, report: () => Promise<object>): Promise<void> {
    const beat = async () => this.send("POST", `/meshkit/peers/${id}:heartbeat`, await report(), token);
    await beat();
    // A lost heartbeat is followed by the next.
    const timer = setInterval(() => beat().catch(() => {}), HEARTBEAT_MS);
    this.heartbeats.set(id, timer);
    await expect
      .poll(async () => (await this.send<{ health: string }>("GET", `/meshkit/peers/${id}`)).health)
      .toBe("ALIVE");
  }

  /** Joins a process to a service, through an agent. */
  async join(service: string, id: string): Promise<void> {
    const env = { MESH_CONTEXT: this.file.context, MESH_PEER_NAME: id, MESH_RUN_DIR: join(this.directory, "run") };
    const args = ["agent", "--service", service, "--per-shard", "--linger", "1ms", "--", "/bin/sleep", "600"];
    this.agents.push(spawn(join(BIN, "mesh"), args, { env, stdio: "ignore" }));
    const alive = async () => (await this.get("/meshkit/peers")).items.filter(({ health }) => health === "ALIVE");
    await expect.poll(async () => (await alive()).map((peer) => peer.id)).toContain(id);
  }

  silence(id: string): void {
    clearInterval(this.heartbeats.get(id));
  }

  /** Runs a command line in a shell that finds `mesh`. Throws unless it succeeds. */
  async shell(command: string, role: Role = "admin"): Promise<string> {
    const env = { PATH: BIN, MESH_CONTEXT: this.file.context, MESH_TOKEN_FILE: this.tokenFile(role) };
    return (await run("/bin/sh", ["-c", command], { env, cwd: this.directory })).stdout;
  }
}
