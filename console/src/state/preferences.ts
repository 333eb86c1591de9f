// The reader's choices of theme and time zone, kept in the browser.

import { Store } from "./store";

function preference(name: string, initial: string): Store<string> {
  const key = `meshkit.${name}`;
  const store = new Store(initial);
  try {
    store.set(localStorage.getItem(key) ?? initial);
    store.subscribe((value) => localStorage.setItem(key, value));
  } catch {
    // If the browser blocks storage, the choice lasts until the page is reloaded.
  }
  return store;
}

/** "system", "light" or "dark". */
export const theme = preference("theme", "system");
/** "local" or "utc". */
export const zone = preference("zone", "local");
