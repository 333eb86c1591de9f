// Editors on Hocuspocus's provider. A write is acknowledged once the provider has no unsynced change.
import { HocuspocusProvider } from "@hocuspocus/provider";
import WebSocket from "ws";

// The provider removes its listeners before it closes a socket. A browser ignores the error then, but `ws` would throw it.
globalThis.WebSocket = class extends WebSocket {
  constructor(url) {
    super(url);
    this.on("error", () => {});
  }
};

function synced(provider) {
  return new Promise((resolve, reject) => {
    const deadline = setTimeout(() => reject(new Error("not synced within 60 s")), 60_000);
    provider.on("unsyncedChanges", function check({ number }) {
      if (number > 0) return;
      provider.off("unsyncedChanges", check);
      clearTimeout(deadline);
      resolve();
    });
  });
}

function edit(provider, value) {
  provider.document.getArray("values").push([value]);
  return synced(provider);
}

export async function writers(address, name, index) {
  const open = () => new HocuspocusProvider({ url: `ws://${address}/?document=${name}`, name });
  async function visit(value) {
    const provider = open();
    try {
      await synced(provider);
      await edit(provider, value);
    } finally {
      provider.destroy();
    }
  }
  // An editor who stays sends lost edits again, which would hide their loss. So most documents have only visitors.
  if (index % 4 > 0) return [visit];
  const provider = open();
  await synced(provider);
  return [visit, (value) => edit(provider, value)];
}
