// Users on the MCP SDK's client. Every other notebook has two writers, whose calls overlap.
// Each notebook also has a listener, so a move succeeds only if it may cut `subscriptions/listen`.
import { setTimeout as sleep } from "node:timers/promises";
import { Client, StreamableHTTPClientTransport } from "@modelcontextprotocol/client";

async function connect(address, headers = {}) {
  const client = new Client({ name: "writer", version: "1.0.0" }, { versionNegotiation: { mode: "auto" } });
  const url = new URL(`http://${address}/mcp`);
  await client.connect(new StreamableHTTPClientTransport(url, { requestInit: { headers } }));
  return client;
}

function headerValue(notebook) {
  return /^[!-~]+$/.test(notebook) ? notebook : `=?base64?${Buffer.from(notebook).toString("base64")}?=`;
}

async function keepListening(client, filter, fail) {
  for (;;) {
    const startMs = Date.now();
    try {
      const subscription = await client.listen(filter);
      await subscription.closed;
    } catch (error) {
      fail(`cannot listen: ${error}`, startMs);
      await sleep(500);
    }
  }
}

// Listens at the notebook's owner, and returns a function that counts the notifications.
async function watch(address, notebook, fail) {
  const client = await connect(address, { "Mcp-Param-Notebook": headerValue(notebook) });
  let updates = 0;
  client.setNotificationHandler("notifications/resources/updated", () => {
    updates++;
  });
  keepListening(client, { resourceSubscriptions: [`notes:///${encodeURIComponent(notebook)}`] }, fail);
  return () => updates;
}

// A cut may cost a listener a notification, but not this many in a row.
const SILENT_WRITES = 4;

async function writer(address, notebook, countUpdates) {
  const client = await connect(address);
  const counts = [];
  return async (note) => {
    counts.push(countUpdates());
    const result = await client.callTool({ name: "remember", arguments: { notebook, note } });
    if (result.isError) throw new Error(result.content[0].text);
    if (counts.at(-SILENT_WRITES) === countUpdates()) throw new Error("the listener gets no notifications");
    return headerValue(notebook);
  };
}

export async function writers(address, notebook, index, fail) {
  // This listener has no handle, so it stays on the instance that has received it.
  if (index % 8 === 0) keepListening(await connect(address), { toolsListChanged: true }, fail);

  const countUpdates = await watch(address, notebook, fail);
  return Promise.all(Array.from({ length: 1 + (index % 2) }, () => writer(address, notebook, countUpdates)));
}
