// A y-websocket server that saves a board at each edit. Usage: node boards.js PORT FOLDER
import { setPersistence, setupWSConnection } from "@y/websocket-server/utils";
import { WebSocketServer } from "ws";
import { applyUpdate, encodeStateAsUpdate } from "yjs";
import { openFolder } from "./files.js";

const [port, folder] = process.argv.slice(2);
const files = openFolder(folder, "yjs");

// Only a server with persistence drops a board after its last editor has left.
setPersistence({
  bindState(name, board) {
    const saved = files.load(name);
    if (saved) applyUpdate(board, saved);
    board.on("update", () => files.save(name, encodeStateAsUpdate(board)));
  },
  async writeState() {},
});

const server = new WebSocketServer({ host: "127.0.0.1", port: Number(port) });
server.on("connection", (socket, request) => {
  socket.on("error", console.error);
  setupWSConnection(socket, request);
});
process.on("SIGTERM", () => process.exit(0));
