// Members on Socket.IO's client, with the recipe's options. They begin with long polling, and most then upgrade.
import { io } from "socket.io-client";
import { pairWriter } from "./rooms.js";

export { PAUSE_MS } from "./rooms.js";

// A move ends a session: the agent cuts its poll with 502, and the next owner refuses its id with 400.
const SESSION_ENDED = [400, 502];

export function writers(address, room, index, fail) {
  const options = { query: { room }, forceNew: true, retries: 3, ackTimeout: 10_000 };
  function open(upgrade) {
    const socket = io(`http://${address}`, { ...options, upgrade });
    let handshakeMs = Date.now();
    socket.io.on("reconnect_attempt", () => {
      handshakeMs = Date.now();
    });
    socket.io.on("error", ({ message, description, context }) => {
      const error = `${message}: ${description} ${context?.responseText}`;
      if (!socket.io.engine.id) fail(error, handshakeMs);
      else if (!SESSION_ENDED.includes(description)) fail(error);
    });
    return socket;
  }
  function join(onValue) {
    const [writer, reader] = [open(true), open(index % 8 > 0)];
    reader.on("messages", (messages) => messages.map(({ text }) => text).forEach(onValue));
    return {
      send: (value) => writer.emitWithAck("say", crypto.randomUUID(), value),
      leave() {
        writer.disconnect();
        reader.disconnect();
      },
    };
  }
  return [pairWriter(join, index)];
}
