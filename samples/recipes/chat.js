// A Socket.IO server that saves a message before it acknowledges it. Usage: node chat.js PORT FOLDER
import { createServer } from "node:http";
import { Server } from "socket.io";
import { openFolder } from "./files.js";

const [port, folder] = process.argv.slice(2);
const files = openFolder(folder, "json");
const load = (room) => JSON.parse(files.load(room) ?? "[]");
const http = createServer();
const io = new Server(http);

io.on("connection", (socket) => {
  const { room } = socket.handshake.query;
  socket.join(room);
  // A client that reconnects has missed some broadcasts.
  socket.emit("messages", load(room));
  socket.on("say", (id, text, acknowledge) => {
    if (typeof acknowledge !== "function") return;
    const messages = load(room);
    // A client repeats a message if its connection ends before the acknowledgement.
    if (!messages.some((message) => message.id === id)) {
      files.save(room, JSON.stringify([...messages, { id, text }]));
      io.to(room).emit("messages", [{ id, text }]);
    }
    acknowledge();
  });
});

http.listen(Number(port), "127.0.0.1");
process.on("SIGTERM", () => process.exit(0));
