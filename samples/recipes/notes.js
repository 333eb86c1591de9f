// An MCP server with a slow tool that adds a note to a notebook. Usage: node notes.js PORT FOLDER
import { createServer } from "node:http";
import { setTimeout as sleep } from "node:timers/promises";
import { toNodeHandler } from "@modelcontextprotocol/node";
import { createMcpHandler, McpServer, ResourceTemplate } from "@modelcontextprotocol/server";
import { z } from "zod";
import { openFolder } from "./files.js";

const [port, folder] = process.argv.slice(2);
const files = openFolder(folder, "json");
const lastCalls = new Map();

// Runs one notebook's calls one after the other.
function withLock(notebook, work) {
  const call = (lastCalls.get(notebook) ?? Promise.resolve()).then(work, work);
  lastCalls.set(notebook, call);
  return call.finally(() => lastCalls.get(notebook) === call && lastCalls.delete(notebook));
}

function load(notebook) {
  return String(files.load(notebook) ?? "[]");
}

async function remember(notebook, note) {
  const notes = JSON.parse(load(notebook));
  // Stands for a call to a model.
  await sleep(3000);
  notes.push(note);
  files.save(notebook, JSON.stringify(notes));

  handler.notify.resourceUpdated(`notes:///${encodeURIComponent(notebook)}`);
  return { content: [{ type: "text", text: `${notebook} has ${notes.length} notes` }] };
}

// A client copies `notebook` into the header Mcp-Param-Notebook, and the SDK refuses a call in which the two differ.
const inputSchema = z.object({
  notebook: z.string().min(1).meta({ "x-mcp-header": "Notebook" }),
  note: z.string(),
});
const notebooks = new ResourceTemplate("notes:///{notebook}", { list: undefined });

function createNotesServer() {
  const server = new McpServer(
    { name: "notes", version: "2.0.0" },
    { capabilities: { resources: { subscribe: true } } },
  );
  server.registerTool("remember", { description: "Adds a note", inputSchema }, ({ notebook, note }) =>
    withLock(notebook, () => remember(notebook, note)),
  );
  server.registerResource("notebook", notebooks, { mimeType: "application/json" }, (uri, { notebook }) => ({
    contents: [{ uri: uri.href, text: load(decodeURIComponent(notebook)) }],
  }));
  return server;
}

// A client of an older protocol sends no such header, so its calls would run on any instance.
const handler = createMcpHandler(createNotesServer, { legacy: "reject" });
const http = createServer(toNodeHandler(handler));

http.listen(Number(port), "127.0.0.1");
process.on("SIGTERM", () => handler.close().then(() => http.close()));
