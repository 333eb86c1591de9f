// Ranges of key hashes.

import type { Schema } from "../api/types";

export type HashRange = Schema<"HashRange">;

const DIGITS_MIN = 4;

/** Returns a hash's position in the key space, from 0 to 1. */
export function fractionOf(hash: string): number {
  return Number.parseInt(hash, 16) / 2 ** 64;
}

export function precedes(left: HashRange, right: HashRange): boolean {
  return BigInt(`0x${left.last}`) + 1n === BigInt(`0x${right.first}`);
}

/** Shortens the bounds to the digits that tell them apart. */
export function shortRange({ first, last }: HashRange): string {
  if (first === last) return first;
  const digits = Math.max(DIGITS_MIN, 1 + [...first].findIndex((digit, index) => digit !== last[index]));
  return `${first.slice(0, digits)}–${last.slice(0, digits)}`;
}

export function describeWidth({ first, last }: HashRange): string {
  if (first === last) return "one key";
  const percent = 100 * (fractionOf(last) - fractionOf(first));
  return `${percent < 0.01 ? "under 0.01" : Number(percent.toPrecision(3))} % of the keys`;
}

export function Range({ of }: { of: HashRange }) {
  return <code title={`${of.first}–${of.last}`}>{shortRange(of)}</code>;
}
