// The heat map of a namespace: time runs to the right, key hashes run down, and colour is load.

import { useMemo, useState } from "preact/hooks";
import { POLL_MS } from "../state/live";
import { useQuery } from "../state/query";
import { count, number, sum } from "../ui/format";
import { type Cell, gridControls, HeatScale, heatClass, timesMean, useCursor } from "../ui/heat";
import { Disclosure, Loaded, Section } from "../ui/layout";
import { Range } from "../ui/range";
import { LongTable } from "../ui/table";
import { Clock, RecordLink, Time } from "../ui/text";
import { type Heat, heatOf, type Mark, ROWS, rangeOfRow } from "./heat-map-data";
import { NoLoad } from "./shard-loads";

/** Each kind of change has its own shape, so that colour need not tell them apart. */
const KINDS: Record<Mark["kind"], { label: string; shape: string }> = {
  SPLIT: { label: "split", shape: "M-5 0L4-5V5z" },
  MERGE: { label: "merge", shape: "M-3.5-3.5h7v7h-7z" },
  MOVE: { label: "move", shape: "M-4 0a4 4 0 1 0 8 0a4 4 0 1 0-8 0z" },
  READERS: { label: "readers changed", shape: "M-1.7-5h3.4v3.3H5v3.4H1.7V5h-3.4V1.7H-5v-3.4h3.3z" },
};
/** A finger or a mark reaches this many rows to either side. */
const REACH_ROWS = 4;
/** A mark also reaches this part of the width, because it is wider than the columns of a full hour. */
const REACH_OF_WIDTH = 0.02;
const MARKS_NAMED_MAX = 2;
const HASH_TICKS = ["0000", "4000", "8000", "c000", "ffff"];
const TIME_TICKS = [0, 0.25, 0.5, 0.75, 1];
/** The time axis shows seconds if it is shorter than this. */
const SECONDS_SHOWN_MS = 600_000;

function percent(fraction: number): string {
  return `${100 * fraction}%`;
}

/** Returns one path per colour. Equal cells of a column are one rectangle. */
function pathsOf({ columns, mean }: Heat): [string, string][] {
  const paths = new Map<string, string>();
  columns.forEach((loads = [], column) => {
    const classes = loads.map((load) => heatClass(load, mean));
    let top = 0;
    classes.forEach((name, row) => {
      if (classes[row + 1] === name) return;
      paths.set(name, `${paths.get(name) ?? ""}M${column} ${top}h1V${row + 1}h-1z`);
      top = row + 1;
    });
  });
  return [...paths];
}

function Cells({ heat }: { heat: Heat }) {
  const paths = useMemo(() => pathsOf(heat), [heat]);
  return (
    <svg class="cells" viewBox={`0 0 ${heat.columns.length} ${ROWS}`} preserveAspectRatio="none" aria-hidden="true">
      {paths.map(([name, path]) => (
        <path key={name} class={name} d={path} />
      ))}
    </svg>
  );
}

/** Draws each change in the middle of its range. Of marks that would cover each other, only the newest is drawn. */
function drawMarks({ marks, columns, startMs, intervalMs }: Heat) {
  const placed = marks.map((mark) => {
    const x = (Date.parse(mark.at) - startMs) / intervalMs / columns.length;
    const y = (mark.top + mark.bottom) / 2;
    return [`${mark.kind} ${Math.round(x * 60)} ${Math.round(y * 32)}`, { x, y, kind: mark.kind }] as const;
  });
  return [...new Map(placed)].map(([key, { x, y, kind }]) => (
    <svg key={key} class="mark" x={percent(x)} y={percent(y)} data-kind={kind} aria-hidden="true">
      <path d={KINDS[kind].shape} />
    </svg>
  ));
}

function Crosshair({ x, y }: { x: number; y: number }) {
  return (
    <>
      <line class="guide" x1={percent(x)} x2={percent(x)} y2="100%" />
      <line class="guide" y1={percent(y)} y2={percent(y)} x2="100%" />
      <circle class="cursor" cx={percent(x)} cy={percent(y)} r="9" />
    </>
  );
}

/** A row is thinner than a finger, so a tap takes the hottest row nearby. */
function hottestNear({ columns }: Heat, { column, row }: Cell): Cell {
  const loads = columns[column] ?? [];
  const first = Math.max(row - REACH_ROWS, 0);
  const near = loads.slice(first, row + REACH_ROWS + 1);
  const most = Math.max(...near);
  return { column, row: most > (loads[row] ?? most) ? first + near.indexOf(most) : row };
}

function Plot({ heat, showsMarks }: { heat: Heat; showsMarks: boolean }) {
  const { columns, startMs, intervalMs } = heat;
  const spanMs = columns.length * intervalMs;
  // The cursor holds a time, so that it stays on its cell while new columns arrive.
  const [chosen, move] = useCursor<{ atMs: number; row: number }>();
  const column = chosen ? Math.floor((chosen.atMs - startMs) / intervalMs) : -1;
  const pointed = chosen && column >= 0 && column < columns.length ? { column, row: chosen.row } : undefined;
  const current = pointed ?? heat.hottest;
  const grid = { label: "Load by time and key hash", columns: columns.length, rows: ROWS, current };
  const controls = gridControls(grid, (given, input) => {
    const cell = given && input === "touch" ? hottestNear(heat, given) : given;
    move(cell && { atMs: startMs + (cell.column + 0.5) * intervalMs, row: cell.row }, input);
  });
  const marks = useMemo(() => drawMarks(heat), [heat]);
  return (
    <>
      <div class="heat-map">
        <div class="hash-axis" aria-hidden="true">
          {HASH_TICKS.map((tick) => (
            <code key={tick}>{tick}</code>
          ))}
        </div>
        <div class="plot" {...controls}>
          <Cells heat={heat} />
          <svg class="overlay" aria-hidden="true">
            {showsMarks && marks}
            {pointed && <Crosshair x={(pointed.column + 0.5) / columns.length} y={(pointed.row + 0.5) / ROWS} />}
          </svg>
        </div>
        <div class="time-axis" aria-hidden="true">
          {TIME_TICKS.map((tick) => (
            <Clock key={tick} atMs={startMs + tick * spanMs} withSeconds={spanMs < SECONDS_SHOWN_MS} />
          ))}
        </div>
      </div>
      <Readout heat={heat} cell={current} isPointed={pointed !== undefined} />
    </>
  );
}

function Readout({ heat, cell: { column, row }, isPointed }: { heat: Heat; cell: Cell; isPointed: boolean }) {
  const loads = heat.columns[column];
  const load = loads?.[row] ?? 0;
  const rounded = load < 10 ? Number(load.toPrecision(2)) : Math.round(load);
  const part = Number(((100 * load) / (sum(loads ?? []) || 1)).toFixed(1));
  const isNear = ({ top, bottom }: Mark) => top * ROWS <= row + REACH_ROWS && bottom * ROWS >= row - REACH_ROWS;
  const isThen = (mark: Mark) => Math.abs(mark.column - column) <= REACH_OF_WIDTH * heat.columns.length;
  const marks = heat.marks.filter((mark) => isThen(mark) && isNear(mark)).reverse();
  return (
    <div class="readout" aria-live={isPointed ? "polite" : "off"}>
      <p>
        {isPointed ? "Hashes" : "Hottest hashes:"} <Range of={rangeOfRow(row)} /> from{" "}
        <Clock atMs={heat.startMs + column * heat.intervalMs} withSeconds />
      </p>
      <p>
        {loads ? `Load ${number(rounded)}, ${timesMean(load, heat.mean)}, ${part} % of all` : "No load was reported."}
      </p>
      {marks.slice(0, MARKS_NAMED_MAX).map((mark, index) => (
        <p key={index}>
          <Kind kind={mark.kind} /> <Range of={mark.range} />
          {mark.owner && (mark.kind === "MOVE" ? " to " : " on ")}
          <RecordLink kind="peer" id={mark.owner} />
        </p>
      ))}
      {marks.length > MARKS_NAMED_MAX && <p>and {count(marks.length - MARKS_NAMED_MAX, "more change")}</p>}
    </div>
  );
}

function Kind({ kind }: { kind: Mark["kind"] }) {
  return (
    <span class="kind">
      <svg class="mark" viewBox="-7 -7 14 14" aria-hidden="true">
        <path d={KINDS[kind].shape} />
      </svg>
      {KINDS[kind].label}
    </span>
  );
}

function Body({ heat }: { heat: Heat }) {
  const [showsMarks, setShowsMarks] = useState(true);
  return (
    <>
      <div class="heat-legend">
        <HeatScale />
        <div class="legend">
          <label class="flag">
            <input type="checkbox" checked={showsMarks} onChange={() => setShowsMarks(!showsMarks)} />
            Marks
          </label>
          {(Object.keys(KINDS) as Mark["kind"][]).map((kind) => (
            <Kind key={kind} kind={kind} />
          ))}
        </div>
      </div>
      <Plot heat={heat} showsMarks={showsMarks} />
      {heat.marks.length > 0 && (
        <Disclosure label={`List ${count(heat.marks.length, "change")}`}>
          <LongTable
            rows={heat.marks.map((mark, index) => ({ ...mark, index })).reverse()}
            first={10}
            rowKey={({ index }) => index}
            columns={{
              Change: ({ kind }) => <Kind kind={kind} />,
              Range: ({ range }) => <Range of={range} />,
              Owner: ({ owner }) => owner && <RecordLink kind="peer" id={owner} />,
              Time: ({ at }) => <Time at={at} />,
            }}
          />
        </Disclosure>
      )}
    </>
  );
}

export function HeatMap({ namespace }: { namespace: string }) {
  const query = useQuery(
    async (reader) => heatOf(await reader.getFromLeader("/meshkit/shards:heat", { namespace })) ?? null,
    [namespace],
    { on: [], everyMs: POLL_MS },
  );
  return (
    <Section title="Heat map" aside={<small>Load by key hash, for up to an hour</small>}>
      <Loaded query={query}>{(heat) => (heat ? <Body heat={heat} /> : <NoLoad />)}</Loaded>
    </Section>
  );
}
