// An MCP server with a slow tool that adds to its user's notes. Usage: node notes.js PORT FOLDER
import { createServer } from "node:http";
import { setTimeout as sleep } from "node:timers/promises";
import { McpServer } from "@modelcontextprotocol/sdk/server/mcp.js";
import { StreamableHTTPServerTransport } from "@modelcontextprotocol/sdk/server/streamableHttp.js";
import { z } from "zod";
import { openFolder } from "./files.js";

const [port, folder] = process.argv.slice(2);
const files = openFolder(folder, "json");
const lastCalls = new Map();

// Runs one user's calls one after the other.
function withLock(user, work) {
  const call = (lastCalls.get(user) ?? Promise.resolve()).then(work, work);
  lastCalls.set(user, call);
  return call.finally(() => lastCalls.get(user) === call && lastCalls.delete(user));
}

async function remember(user, note) {
  const notes = JSON.parse(files.load(user) ?? "[]");
  // Stands for a call to a model.
  await sleep(3000);
  notes.push(note);
  files.save(user, JSON.stringify(notes));
  return { content: [{ type: "text", text: `${user} has ${notes.length} notes` }] };
}

const http = createServer(async (request, response) => {
  const user = request.headers["x-user"];
  if (!user) return response.writeHead(400).end("the header X-User is missing\n");
  const server = new McpServer({ name: "notes", version: "1.0.0" });
  server.registerTool("remember", { description: "Adds a note", inputSchema: { note: z.string() } }, ({ note }) =>
    withLock(user, () => remember(user, note)),
  );
  const transport = new StreamableHTTPServerTransport({ sessionIdGenerator: undefined });
  response.on("close", () => server.close());
  await server.connect(transport);
  await transport.handleRequest(request, response);
});

http.listen(Number(port), "127.0.0.1");
process.on("SIGTERM", () => http.close());
