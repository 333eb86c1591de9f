// Tracks if the screen has a phone's width.

import { Store } from "./store";

const phone = matchMedia("(width < 760px)");

export const narrow = new Store(phone.matches);
phone.addEventListener("change", () => narrow.set(phone.matches));
