// Writes unique values until its input ends, and prints each outcome as a line of JSON. It never repeats a write.
// Usage: node write.js RECIPE ADDRESS KEY...
import { setTimeout as sleep } from "node:timers/promises";

const [recipe, address, ...keys] = process.argv.slice(2);
const { writers, PAUSE_MS = 1000 } = await import(`./${recipe}.js`);
let writes = 0;

async function keepWriting(key, client, write) {
  while (!process.stdin.readableEnded) {
    await sleep(Math.random() * PAUSE_MS);
    const outcome = { key, client, value: `v${writes++}`, start: Date.now() / 1000, error: null };
    await write(outcome.value).catch((error) => {
      outcome.error = `${error} ${error.cause ?? ""}`;
    });
    console.log(JSON.stringify({ ...outcome, end: Date.now() / 1000 }));
  }
}

// Records a failed request that a client library would hide by reconnecting. It has no value.
function fail(key, error, startMs = Date.now()) {
  console.log(JSON.stringify({ key, value: "", start: startMs / 1000, end: Date.now() / 1000, error }));
}

process.stdin.resume();
const loops = keys.map(async (key, index) => {
  const clients = await writers(address, key, index, (error, startMs) => fail(key, error, startMs));
  await Promise.all(clients.map((write, client) => keepWriting(key, client, write)));
});
await Promise.all(loops);
process.exit(0);
