// Users on the MCP SDK's client. Each client connects once. Every other user has two, whose calls overlap.
import { Client } from "@modelcontextprotocol/sdk/client/index.js";
import { StreamableHTTPClientTransport } from "@modelcontextprotocol/sdk/client/streamableHttp.js";

async function connect(address, user) {
  const client = new Client({ name: "writer", version: "1.0.0" });
  const requestInit = { headers: { "X-User": user } };
  await client.connect(new StreamableHTTPClientTransport(new URL(`http://${address}/mcp`), { requestInit }));
  return async (note) => {
    const result = await client.callTool({ name: "remember", arguments: { note } });
    if (result.isError) throw new Error(result.content[0].text);
  };
}

export function writers(address, user, index) {
  return Promise.all(Array.from({ length: 1 + (index % 2) }, () => connect(address, user)));
}
