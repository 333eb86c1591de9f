// A Hocuspocus server that saves a document 2 s after its last edit. Usage: node documents.js PORT FOLDER
import { Database } from "@hocuspocus/extension-database";
import { Server } from "@hocuspocus/server";
import { openFolder } from "./files.js";

const [port, folder] = process.argv.slice(2);
const files = openFolder(folder, "yjs");

const server = new Server({
  debounce: 2000,
  maxDebounce: 3000,
  unloadImmediately: false,
  extensions: [
    new Database({
      fetch: async ({ documentName }) => files.load(documentName),
      store: async ({ documentName, state }) => files.save(documentName, state),
    }),
  ],
});

// `server.listen()` would listen on all interfaces, whatever the option `address` says.
server.httpServer.listen(Number(port), "127.0.0.1");
process.on("SIGTERM", () => server.destroy().then(() => process.exit(0)));
