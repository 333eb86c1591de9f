// Tenants on a plain HTTP client.
export function writers(address, tenant) {
  async function post(body) {
    const signal = AbortSignal.timeout(60_000);
    const response = await fetch(`http://${address}/tenants/${tenant}/events`, { method: "POST", body, signal });
    if (response.status !== 204) throw new Error(`${response.status} ${await response.text()}`);
  }
  return [post];
}
