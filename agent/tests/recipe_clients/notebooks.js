// Users on JupyterLab's own client library. Each saves files, and every other one also writes files from a kernel.
import { readFileSync } from "node:fs";
import { ContentsManager, KernelAPI, KernelConnection, ServerConnection } from "@jupyterlab/services";
import WebSocket from "ws";

export const PAUSE_MS = 2000;
// A rolling deploy can end a user's new kernel too.
const KERNELS_PER_CELL = 4;

function fileWriter(serverSettings) {
  const contents = new ContentsManager({ serverSettings });
  return async (value) => {
    await contents.save(`${value}.txt`, { type: "file", format: "text", content: value });
  };
}

// Resolves with the cell's reply, or with null if the WebSocket closes first.
function execute(kernel, code) {
  return new Promise((resolve) => {
    function onStatus(_, status) {
      if (status !== "connected") resolve(null);
    }
    kernel.connectionStatusChanged.connect(onStatus);
    kernel
      .requestExecute({ code, store_history: false })
      .done.then(resolve, () => resolve(null))
      .finally(() => kernel.connectionStatusChanged.disconnect(onStatus));
  });
}

// Acts as the recipe tells a user to: if the kernel has ended, starts a new one and runs the cell again.
function kernelWriter(serverSettings) {
  let model;
  let kernel = null;

  async function connect() {
    model &&= await KernelAPI.getKernelModel(model.id, serverSettings);
    model ??= await KernelAPI.startNew({ name: "python3", path: "" }, serverSettings);
    return new KernelConnection({ model, serverSettings });
  }

  async function write(value) {
    for (let attempt = 0; attempt < KERNELS_PER_CELL; attempt++) {
      if (kernel?.connectionStatus !== "connected") write.leave();
      kernel ??= await connect();

      const reply = await execute(kernel, `with open("${value}.txt", "w") as file: file.write("${value}")`);
      if (reply?.content.status === "ok") return;
      if (reply) throw new Error(JSON.stringify(reply.content));
    }
    throw new Error("no kernel has run the cell");
  }

  write.leave = () => {
    kernel?.dispose();
    kernel = null;
  };
  return write;
}

export function writers(address, user, index) {
  const folder = user.replace(/[^a-z0-9-]/g, (character) => `_${character.charCodeAt(0).toString(16)}`);
  const serverSettings = ServerConnection.makeSettings({
    baseUrl: `http://${address}/user/${encodeURIComponent(user)}/`,
    wsUrl: `ws://${address}/user/${encodeURIComponent(user)}/`,
    token: readFileSync(`data/${folder}/token`, "utf8"),
    appendToken: true,
    WebSocket,
  });
  return index % 2 ? [fileWriter(serverSettings)] : [fileWriter(serverSettings), kernelWriter(serverSettings)];
}
