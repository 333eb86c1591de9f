// Visitors with a cookie jar. After some items a visitor starts again with an empty jar, so logins never cease.
import { CookieJar } from "tough-cookie";

const ITEMS_PER_VISIT = 30;

export function writers(address, user, index, fail) {
  const url = `http://${address}/cart.jsp`;
  let visit = null;
  let items = index;

  async function post(jar, form) {
    const headers = { Cookie: await jar.getCookieString(url) };
    const signal = AbortSignal.timeout(60_000);
    const response = await fetch(url, { method: "POST", headers, body: new URLSearchParams(form), signal });
    for (const cookie of response.headers.getSetCookie()) await jar.setCookie(cookie, url);

    const body = await response.text();
    if (!response.ok && response.status !== 401) throw new Error(`${response.status} ${body}`);
    return response.ok;
  }

  async function logIn() {
    const jar = new CookieJar();
    const startMs = Date.now();
    await post(jar, { user });
    return { jar, startMs };
  }

  async function add(item) {
    if (++items % ITEMS_PER_VISIT === 0) visit = null;
    visit ??= await logIn();

    const { jar, startMs } = visit;
    if (!(await post(jar, { item }))) {
      // Only a crash since the login excuses this.
      fail("logged out", startMs);
      visit = null;
      return add(item);
    }
    const cookies = await jar.getCookies(url);
    return cookies.find(({ key }) => key === "mesh-key").value;
  }
  return [add];
}
