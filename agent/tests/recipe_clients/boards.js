// Editors on y-websocket's provider. It has no acknowledgements, so an edit counts once a second editor has it.
import WebSocket from "ws";
import { WebsocketProvider } from "y-websocket";
import { Doc } from "yjs";
import { pairWriter } from "./rooms.js";

export { PAUSE_MS } from "./rooms.js";

// Each provider listens for the exit.
process.setMaxListeners(0);

export function writers(address, room, index, fail) {
  function open() {
    // Without `disableBc`, the providers of one process would bypass the server.
    const options = { WebSocketPolyfill: WebSocket, disableBc: true };
    const provider = new WebsocketProvider(`ws://${address}`, room, new Doc(), options);
    provider.on("connection-error", ({ message }) => fail(message));
    return provider;
  }
  function join(onValue) {
    const [writer, reader] = [open(), open()];
    reader.doc.getArray("values").observe(({ delta }) => delta.flatMap(({ insert }) => insert ?? []).forEach(onValue));
    return {
      send: (value) => writer.doc.getArray("values").push([value]),
      leave() {
        for (const provider of [writer, reader]) {
          provider.destroy();
          provider.doc.destroy();
        }
      },
    };
  }
  return [pairWriter(join, index)];
}
