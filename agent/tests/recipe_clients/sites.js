// Tenants that post to Datasette's canned query. `fetch` cannot set the header Host, so they use node:http.
import { once } from "node:events";
import { request } from "node:http";
import { text } from "node:stream/consumers";

// The recipe's --idle.
const IDLE_MS = 10_000;

export function writers(address, tenant, index) {
  async function post(body) {
    const headers = { Host: `${tenant}.example.com`, "Content-Type": "application/x-www-form-urlencoded" };
    const options = { method: "POST", headers, signal: AbortSignal.timeout(60_000) };
    const sent = request(`http://${address}/site/add.json`, options).end(`body=${body}&_json=1`);

    const [response] = await once(sent, "response");
    const reply = await text(response);
    if (response.statusCode !== 200 || !JSON.parse(reply).ok) throw new Error(`${response.statusCode} ${reply}`);
  }

  // These tenants return at about the time at which their process stops.
  if (index % 4 === 3) post.pauseMs = () => IDLE_MS - 200 + Math.random() * 1200;
  return [post];
}
