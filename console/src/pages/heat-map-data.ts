// Puts a namespace's load over time and key hashes on a grid, with the changes to its shards.

import type { Schema } from "../api/types";
import { sum } from "../ui/format";
import type { Cell } from "../ui/heat";
import { fractionOf, type HashRange } from "../ui/range";

/** The leader has 256 ranges. A row joins two, so that one hot key is a line that a phone can show. */
export const ROWS = 128;
/** A new leader's first columns do not fill the whole width. */
const COLUMNS_MIN = 20;
const COLUMNS_MAX = 120;

type Response = Schema<"GetShardHeatResponse">;

export type Mark = Response["marks"][number] & {
  range: HashRange;
  column: number;
  /** The range's position in the key space, from 0 to 1. */
  top: number;
  bottom: number;
};

export interface Heat {
  /** The load by column and row, oldest first. A column without reports is undefined. */
  columns: (number[] | undefined)[];
  marks: Mark[];
  mean: number;
  /** The start of the first column, in ms since 1970. */
  startMs: number;
  intervalMs: number;
  /** The hottest cell of the newest column with reports. */
  hottest: Cell;
}

/** Returns undefined if the leader has seen no load. */
export function heatOf({ columns: given, marks, interval }: Response): Heat | undefined {
  const reported = given.map(({ at, loadsMilli }) => ({ at, loads: loadsMilli.map((load) => load / 1000) }));
  const total = sum(reported.map(({ loads }) => sum(loads)));
  const [oldest] = reported;
  if (!oldest || total === 0) return undefined;
  const intervalMs = Number.parseFloat(interval) * 1000;
  const originMs = Date.parse(oldest.at);
  const intervalsAt = (at: string) => (Date.parse(at) - originMs) / intervalMs;
  const slotOf = (at: string) => Math.ceil(intervalsAt(at));
  // Columns end about one interval apart, but the newest may have only just begun.
  const slots: number[] = [];
  for (const { at } of reported) slots.push(Math.max((slots.at(-1) ?? -1) + 1, Math.round(intervalsAt(at))));
  const lastSlot = Math.max(...slots, ...marks.map(({ at }) => slotOf(at)));
  const length = Math.min(Math.max(lastSlot + 1, COLUMNS_MIN), COLUMNS_MAX);
  const firstSlot = lastSlot + 1 - length;

  const columns: Heat["columns"] = Array(length).fill(undefined);
  reported.forEach(({ loads }, index) => {
    const [column, perRow] = [(slots[index] ?? 0) - firstSlot, loads.length / ROWS];
    const rowLoad = (_: unknown, row: number) => sum(loads.slice(row * perRow, (row + 1) * perRow));
    if (column >= 0) columns[column] = Array.from({ length: ROWS }, rowLoad);
  });
  const column = columns.findLastIndex(Boolean);
  const loads = columns[column];
  if (!loads) return undefined;
  const place = ({ range, ...mark }: Response["marks"][number]): Mark[] => {
    const column = slotOf(mark.at) - firstSlot;
    if (!range || column < 0) return [];
    return [{ ...mark, range, column, top: fractionOf(range.first), bottom: fractionOf(range.last) }];
  };
  return {
    columns,
    marks: marks.flatMap(place),
    mean: total / (reported.length * ROWS),
    startMs: originMs + (firstSlot - 1) * intervalMs,
    intervalMs,
    hottest: { column, row: loads.indexOf(Math.max(...loads)) },
  };
}

export function rangeOfRow(row: number): HashRange {
  const start = (index: number) => (BigInt(index) << 64n) / BigInt(ROWS);
  const hex = (hash: bigint) => hash.toString(16).padStart(16, "0");
  return { first: hex(start(row)), last: hex(start(row + 1) - 1n) };
}
