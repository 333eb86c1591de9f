// Shows the failure of a key's own process. Clients choose the key and may shape the output, so both stay plain text.

import type { Schema } from "../api/types";
import { duration } from "./format";

type KeyFailure = Schema<"KeyFailure">;

/** A secret key has only its hash. */
export function KeyName({ of: { key, keyHash } }: { of: KeyFailure }) {
  return key ? <bdi>{key}</bdi> : <code>{keyHash}</code>;
}

export function ageOf({ age = "0s" }: KeyFailure): string {
  return `${duration(Math.max(1, Math.round(Number.parseFloat(age))))} ago`;
}

/** Returns the last lines of the process, or nothing, so that tables and facts can leave the entry out. */
export function outputOf({ lastLines }: KeyFailure) {
  return lastLines.length > 0 && <samp class="output">{lastLines.join("\n")}</samp>;
}
