// Calls the follower at $MESH through openapi-fetch, with the types that openapi-typescript generates.

import createClient from "openapi-fetch";
import type { paths } from "./meshkit.js";

const client = createClient<paths>({
  baseUrl: process.env.MESH,
  // This generator writes only types, so it sends no default headers.
  headers: { Authorization: `Bearer ${process.env.TOKEN}`, "Mesh-Route": "forward", "Mesh-Timeout": "30s" },
});

async function dataOf<T>(call: Promise<{ data?: T; error?: unknown }>): Promise<T> {
  const { data, error } = await call;
  if (data === undefined) throw new Error(JSON.stringify(error));
  return data;
}

const peer = await dataOf(client.POST("/meshkit/peers", { body: { id: "edge-1", endpoints: ["127.0.0.1:8443"] } }));
console.log("registered", peer.id, "status" in peer && peer.status);

const params = { path: { id: "edge-1" }, header: { "If-Match": peer.etag } };
const cordoned = await dataOf(client.POST("/meshkit/peers/{id}:cordon", { params, body: { reason: "Lüfter" } }));
console.log("cordoned", cordoned.id, "status" in cordoned && cordoned.status);

const page = await dataOf(client.GET("/meshkit/peers", { params: { query: { status: "CORDONED", limit: 10 } } }));
console.log("listed", ...(page.items ?? []).map((item) => item.id));

const settings = { "limits.peers": 5000, "retention.history": "30d", "presence.silent_percent": null };
const config = await dataOf(client.PATCH("/meshkit/config", { body: { settings } }));
if (!("items" in config && config.items)) throw new Error("the change is waiting for approval");
const changed = config.items.filter((item) => item.source === "SET");
console.log("set", ...changed.map((item) => `${item.name}=${item.value}`).sort());

const { error } = await client.GET("/meshkit/peers/{id}", { params: { path: { id: "edge-2" } } });
console.log("refused", error?.status, error?.code);
