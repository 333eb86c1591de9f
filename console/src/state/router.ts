// Keeps the page and its filters in the address, so that every view can be linked.

import { Store, useStore } from "./store";

const ROOT = "/console";
const REMEMBERED_PAGE = "meshkit.page";

export const address = new Store(new URL(location.href));

/** Returns the address of a page. Empty parameters are left out. */
export function href(segments: (string | number)[], params: Record<string, string> = {}): string {
  const query = new URLSearchParams(Object.entries(params).filter(([, value]) => value !== ""));
  return [ROOT, ...segments.map(encodeURIComponent)].join("/") + (query.size ? `?${query}` : "");
}

export function segmentsOf(url: URL): string[] {
  try {
    return url.pathname.slice(ROOT.length).split("/").filter(Boolean).map(decodeURIComponent);
  } catch {
    return [url.pathname];
  }
}

export function navigate(to: string): void {
  history.pushState(null, "", to);
  address.set(new URL(location.href));
  scrollTo(0, 0);
}

/** Replaces this page with another, so that the Back button skips it. */
export function redirect(to: string | URL): void {
  history.replaceState(null, "", to);
  address.set(new URL(location.href));
}

/** Returns a query parameter and its setter, which adds no history entry. */
export function useParam<T extends string = string>(name: string): [T, (value: string) => void] {
  const set = (value: string) => {
    const url = new URL(location.href);
    if (value) url.searchParams.set(name, value);
    else url.searchParams.delete(name);
    redirect(url);
  };
  return [(useStore(address).searchParams.get(name) ?? "") as T, set];
}

/** Keeps the address while the tab visits a sign-on provider, which leads back to the first page. */
export function rememberPage(): void {
  sessionStorage.setItem(REMEMBERED_PAGE, location.pathname + location.search);
}

function restorePage(): void {
  const page = sessionStorage.getItem(REMEMBERED_PAGE);
  sessionStorage.removeItem(REMEMBERED_PAGE);
  if (!page || segmentsOf(address.value).length) return;
  redirect(page);
}

/** Follows links within the console without loading the page again. */
export function startRouter(): void {
  restorePage();
  addEventListener("popstate", () => address.set(new URL(location.href)));
  addEventListener("click", (event) => {
    const link = event.target instanceof Element ? event.target.closest("a") : null;
    const isPlain = !(event.button || event.metaKey || event.ctrlKey || event.shiftKey || event.altKey);
    if (!link || !isPlain || !link.getAttribute("href")?.startsWith(ROOT)) return;
    event.preventDefault();
    navigate(link.href);
  });
}
