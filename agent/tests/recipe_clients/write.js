// Writes unique values until its input ends, and prints each outcome as a line of JSON. It never repeats a write.
// The input line `pause` makes the clients leave, and `resume` brings them back.
// Usage: node write.js RECIPE ADDRESS KEY...
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";

const [recipe, address, ...keys] = process.argv.slice(2);
const { writers, PAUSE_MS = 1000 } = await import(`./${recipe}.js`);
let writes = 0;
let isPaused = false;

function print(outcome) {
  process.stdout.write(`${JSON.stringify({ ...outcome, end: Date.now() / 1000 })}\n`);
}

// `write` may have the method `pauseMs`, which sets its pace, and `leave`, which closes its streams.
// It may return the key that the agent has routed by, if that is not the client's name.
async function keepWriting(key, client, write) {
  while (!process.stdin.readableEnded) {
    await sleep(write.pauseMs?.() ?? Math.random() * PAUSE_MS);
    if (isPaused) {
      write.leave?.();
      continue;
    }

    const outcome = { key, client, value: `v${writes++}`, start: Date.now() / 1000, error: null };
    try {
      outcome.routing_key = await write(outcome.value);
    } catch (error) {
      outcome.error = `${error} ${error.cause ?? ""}`;
    }
    print(outcome);
  }
}

// Records a failed request that a client library would hide by reconnecting. It has no value.
function fail(key, error, startMs = Date.now()) {
  print({ key, value: "", start: startMs / 1000, error });
}

// Libraries must not log into the history.
console.log = console.error;
console.debug = () => {};

createInterface(process.stdin).on("line", (line) => {
  isPaused = line === "pause";
});
const loops = keys.map(async (key, index) => {
  const clients = await writers(address, key, index, (error, startMs) => fail(key, error, startMs));
  await Promise.all(clients.map((write, client) => keepWriting(key, client, write)));
});
await Promise.all(loops);
process.exit(0);
