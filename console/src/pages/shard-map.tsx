// The map of a namespace's shards over its peers. Few peers get a tile each. Many peers get a square each.

import { useMemo, useState } from "preact/hooks";
import { useParam } from "../state/router";
import { Store, useStore } from "../state/store";
import { count, number } from "../ui/format";
import { Loaded, Notice, Section } from "../ui/layout";
import { type Holder, MARKED_MAX, type Placement, usePlacement } from "./shard-map-data";

const TILES_MAX = 48;
/** The number of tiles below the squares of many peers. */
const NOTABLE_TILES = 12;
const TILE_SQUARES_MAX = 120;
const SHADES = 3;

const phone = matchMedia("(width < 760px)");
const narrow = new Store(phone.matches);
phone.addEventListener("change", () => narrow.set(phone.matches));

/** Returns one path per class. Thousands of squares are slow to paint, so healthy ones are runs that a grid cuts apart. */
function pathsOf(classes: string[], columns: number, rows: number): [string, string][] {
  const healthy = new Map<string, string>();
  const exceptions = new Map<string, string>();
  let length = 1;
  classes.forEach((name, index) => {
    const paths = name.startsWith("good") ? healthy : exceptions;
    const end = (index % columns) + 1;
    if (paths === healthy && end < columns && classes[index + 1] === name) {
      length++;
      return;
    }
    const run = `M${end - length} ${Math.floor(index / columns)}h${length - 0.2}v.8H${end - length}z`;
    paths.set(name, (paths.get(name) ?? "") + run);
    length = 1;
  });
  const grid = Array.from({ length: columns }, (_, column) => `M${column + 0.8} 0h.2V${rows}h-.2z`).join("");
  return [...healthy, ["grid", grid], ...exceptions];
}

/** Draws one square per entry of `classes`. */
function Squares({ classes, columns, rows }: { classes: string[]; columns: number; rows: number }) {
  const paths = useMemo(() => pathsOf(classes, columns, rows), [classes, columns, rows]);
  return (
    <svg class="squares" viewBox={`0 0 ${columns} ${rows}`} aria-hidden="true">
      {paths.map(([name, path]) => (
        <path key={name} class={name} d={path} />
      ))}
    </svg>
  );
}

function describe({ owned, replicas, moving, incoming, paused, disabled, silence }: Holder): string {
  const others = Object.entries({ leaving: moving, arriving: incoming, paused, disabled })
    .filter(([, size]) => size > 0)
    .map(([name, size]) => `${number(size)} ${name}`);
  return [silence, count(owned, "shard"), ...others, replicas > 0 && count(replicas, "replica")]
    .filter(Boolean)
    .join(", ");
}

/** Returns the tone of the peer's worst condition, or undefined. */
function troubleOf({ silence, disabled, paused, moving, incoming }: Holder): string | undefined {
  if (silence || disabled) return "bad";
  if (paused) return "warn";
  return moving || incoming ? "busy" : undefined;
}

function notable(holders: Holder[]): Holder[] {
  const rank = (holder: Holder) => ["busy", "warn", "bad"].indexOf(troubleOf(holder) ?? "");
  return [...holders].sort((a, b) => rank(b) - rank(a) || b.owned - a.owned).slice(0, NOTABLE_TILES);
}

function Tiles({ holders, most }: { holders: Holder[]; most: number }) {
  const [owner, setOwner] = useParam("owner");
  const scale = Math.ceil(most / TILE_SQUARES_MAX);
  const columns = most > 24 ? 20 : 12;
  const squaresOf = ({ owned, moving, incoming, paused, disabled, silence }: Holder) => {
    const parts: [string, number][] = [
      [silence ? "bad" : "good", owned - moving - paused - disabled],
      ["warn", paused],
      ["bad", disabled],
      ["busy", moving],
      ["busy arriving", incoming],
    ];
    return parts.flatMap(([name, size]) => Array<string>(Math.ceil(Math.max(size, 0) / scale)).fill(name));
  };
  const tiles = holders.map((holder) => ({ holder, classes: squaresOf(holder) }));
  const rows = Math.max(1, ...tiles.map(({ classes }) => Math.ceil(classes.length / columns)));
  return (
    <>
      <div class="tiles">
        {tiles.map(({ holder, classes }) => (
          <button
            key={holder.peer}
            type="button"
            class={troubleOf(holder)}
            aria-pressed={holder.peer === owner}
            onClick={() => setOwner(holder.peer === owner ? "" : holder.peer)}
          >
            <strong>{holder.peer}</strong>
            <Squares classes={classes} columns={columns} rows={rows} />
            <small>{describe(holder)}</small>
          </button>
        ))}
      </div>
      <small>A square in a tile is {count(scale, "shard")}. Select a peer to list its shards.</small>
    </>
  );
}

/** The owner filter below the map is the equivalent for keyboards and screen readers. */
function PeerSquares({ holders, most }: { holders: Holder[]; most: number }) {
  const [owner, setOwner] = useParam("owner");
  const [pointed, setPointed] = useState("");
  const isNarrow = useStore(narrow);
  const columns = Math.max(isNarrow ? 20 : 60, Math.ceil(Math.sqrt(holders.length * (isNarrow ? 1 : 4))));
  const classes = useMemo(
    () => holders.map((holder) => troubleOf(holder) ?? `good shade-${Math.ceil((SHADES * holder.owned) / most)}`),
    [holders, most],
  );
  const peerAt = (event: MouseEvent) => {
    const { left, top, width } = (event.currentTarget as Element).getBoundingClientRect();
    const cell = (offset: number) => Math.floor((offset * columns) / width);
    return holders[cell(event.clientY - top) * columns + cell(event.clientX - left)]?.peer ?? "";
  };
  const shown = holders.find(({ peer }) => peer === (pointed || owner));
  return (
    <>
      <div
        class="peer-squares"
        aria-hidden="true"
        onPointerMove={(event) => setPointed(peerAt(event))}
        onPointerLeave={() => setPointed("")}
        onClick={(event) => setOwner(peerAt(event))}
      >
        <Squares classes={classes} columns={columns} rows={Math.ceil(holders.length / columns)} />
      </div>
      <small>
        {shown ? `${shown.peer}: ${describe(shown)}` : "A square is a peer. A stronger green means more shards."}
      </small>
      <h3>Peers with exceptions or the most shards</h3>
    </>
  );
}

function Body({ placement }: { placement: Placement }) {
  const { holders, shards, unowned, isPartlyMarked } = placement;
  const most = holders.reduce((most, { owned }) => Math.max(most, owned), 1);
  const isLarge = holders.length > TILES_MAX;
  return (
    <>
      {unowned > 0 && <Notice tone="bad">{count(unowned, "shard")} without an owner</Notice>}
      <ul class="legend">
        <li>
          {count(shards, "shard")} on {count(holders.length, "peer")}
        </li>
        <li class="good">active</li>
        <li class="busy">moving</li>
        <li class="warn">paused</li>
        <li class="bad">disabled, or owner silent</li>
      </ul>
      {isLarge && <PeerSquares holders={holders} most={most} />}
      {holders.length > 0 && <Tiles holders={isLarge ? notable(holders) : holders} most={most} />}
      {isPartlyMarked && <Notice tone="warn">Only the first {number(MARKED_MAX)} of each kind are marked.</Notice>}
    </>
  );
}

export function ShardMap({ namespace }: { namespace: string }) {
  const query = usePlacement(namespace);
  return (
    <Section title="Shard map">
      {query.isHealthUnknown && <Notice tone="warn">The leader does not respond, so health may be out of date.</Notice>}
      <Loaded query={query}>{(placement) => <Body placement={placement} />}</Loaded>
    </Section>
  );
}
