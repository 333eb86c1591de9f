// A server of another project on a loopback port, with a folder and a certificate of its own.

import { type ChildProcess, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { type AddressInfo, connect, createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { expect } from "@playwright/test";
import { run } from "./mesh";
import { createCertificates } from "./provider";

export class Server {
  readonly directory = mkdtempSync(join(tmpdir(), "meshkit-server-"));
  /** Keeps the port until the server starts. */
  private readonly reservation = createServer();
  private child?: ChildProcess;
  program = "";
  port = 0;
  output = "";

  static async prepare(tool: string): Promise<Server> {
    const server = new Server();
    server.program = join((await run("../scripts/tool.sh", [tool])).stdout.trim(), tool);
    await createCertificates(server.directory);
    await once(server.reservation.listen(0, "127.0.0.1"), "listening");
    server.port = (server.reservation.address() as AddressInfo).port;
    return server;
  }

  get origin(): string {
    return `https://localhost:${this.port}`;
  }

  async start(args: string[], env: Record<string, string> = {}): Promise<void> {
    await once(this.reservation.close(), "close");
    const child = spawn(this.program, args, { cwd: this.directory, env });
    for (const stream of [child.stdout, child.stderr])
      stream.on("data", (chunk) => {
        this.output += chunk;
      });
    this.child = child;
    await expect
      .poll(async () => {
        const socket = connect(this.port, "127.0.0.1");
        return once(socket, "connect")
          .then(
            () => "listening",
            () => this.output,
          )
          .finally(() => socket.destroy());
      })
      .toBe("listening");
  }

  stop(): void {
    this.reservation.close();
    this.child?.kill("SIGKILL");
    rmSync(this.directory, { recursive: true, force: true, maxRetries: 3 });
  }
}
