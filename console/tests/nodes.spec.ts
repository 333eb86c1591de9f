// The overview's table of nodes.

import { once } from "node:events";
import { type AddressInfo, createServer } from "node:net";
import { expect } from "@playwright/test";
import { section, sharedMesh, signIn, test } from "./support/browser";

const mesh = sharedMesh(["--nodes", "1"]);

test("a silent read-only node needs attention, and is no part of the quorum", async ({ page }) => {
  const silent = createServer((socket) => socket.destroy()).listen(0, "127.0.0.1");
  try {
    await once(silent, "listening");
    const address = `127.0.0.1:${(silent.address() as AddressInfo).port}`;
    await mesh().shell(`mesh members add 2 --read-only --api ${address} --raft ${address}`);
    await signIn(page, mesh(), "read");
    await expect(page.getByRole("row", { name: /Node 2/ })).toContainText("read-only, unreachable");
    await expect(section(page, "Needs attention")).toContainText("Routers now watch the voters");
    await expect(section(page, "Quorum")).toContainText("1 of 1");
  } finally {
    silent.close();
  }
});
