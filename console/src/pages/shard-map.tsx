// The map of a namespace's shards over its peers. Few peers get a tile each. Many peers get a square each.

import { useMemo, useState } from "preact/hooks";
import { useParam } from "../state/router";
import { narrow } from "../state/screen";
import { useStore } from "../state/store";
import { count, number, words } from "../ui/format";
import { HeatScale, heatClass } from "../ui/heat";
import { Loaded, Notice, ProblemNotice, Section } from "../ui/layout";
import { Squares } from "../ui/squares";
import { RecordLink } from "../ui/text";
import { OVERLOADED_PERCENT, ShareBar } from "./load";
import { COLOURED_MAX, type Loads, NoLoad, ShardSquares, useLoads } from "./shard-loads";
import { type Holder, MARKED_MAX, type Placement, usePlacement } from "./shard-map-data";

const TILES_MAX = 48;
/** The number of tiles below the squares of many peers. */
const NOTABLE_TILES = 12;
const TILE_SQUARES_MAX = 120;
const SHADES = 3;

function describe({ owned, replicas, moving, incoming, paused, unserved, uncertain, stopped, causes }: Holder): string {
  const others = Object.entries({ unserved, uncertain, stopped, leaving: moving, arriving: incoming, paused })
    .filter(([, size]) => size > 0)
    .map(([name, size]) => `${number(size)} ${name}`);
  return [...[...causes].map(words), count(owned, "shard"), ...others, replicas > 0 && count(replicas, "replica")]
    .filter(Boolean)
    .join(", ");
}

function isOverloaded({ percent = 0 }: Holder): boolean {
  return percent >= OVERLOADED_PERCENT;
}

/** Returns the tone of the peer's worst condition, or undefined. */
function troubleOf(holder: Holder): string | undefined {
  const { unserved, uncertain, stopped, paused, moving, incoming } = holder;
  if (unserved || isOverloaded(holder)) return "bad";
  if (uncertain || paused) return "warn";
  return moving || incoming ? "busy" : stopped ? "quiet" : undefined;
}

function notable(holders: Holder[]): Holder[] {
  const rank = (holder: Holder) => ["quiet", "busy", "warn", "bad"].indexOf(troubleOf(holder) ?? "");
  const fullest = (a: Holder, b: Holder) => (b.percent ?? 0) - (a.percent ?? 0) || b.owned - a.owned;
  return [...holders].sort((a, b) => rank(b) - rank(a) || fullest(a, b)).slice(0, NOTABLE_TILES);
}

/** Colours a peer's shards in order of their ranges. A square of several shards has the colour of the heaviest. */
function heatSquaresOf({ peer }: Holder, { shards, mean }: Loads, scale: number): string[] {
  const loads = shards.filter(({ owner }) => owner === peer).map(({ load }) => load ?? 0);
  return Array.from({ length: Math.ceil(loads.length / scale) }, (_, index) =>
    heatClass(Math.max(...loads.slice(index * scale, (index + 1) * scale)), mean),
  );
}

/** The squares show load if `loads` is given, and status otherwise. */
function Tiles({ holders, most, loads }: { holders: Holder[]; most: number; loads?: Loads }) {
  const [owner, setOwner] = useParam("owner");
  const scale = Math.ceil(most / TILE_SQUARES_MAX);
  const columns = most > 24 ? 20 : 12;
  const squaresOf = ({ owned, moving, incoming, paused, unserved, uncertain, stopped }: Holder) => {
    const parts: [string, number][] = [
      ["good", owned - moving - paused - unserved - uncertain - stopped],
      ["warn", paused + uncertain],
      ["bad", unserved],
      ["quiet", stopped],
      ["busy", moving],
      ["busy arriving", incoming],
    ];
    return parts.flatMap(([name, size]) => Array<string>(Math.ceil(Math.max(size, 0) / scale)).fill(name));
  };
  const tiles = holders.map((holder) => ({
    holder,
    classes: loads ? heatSquaresOf(holder, loads, scale) : squaresOf(holder),
  }));
  const rows = Math.max(1, ...tiles.map(({ classes }) => Math.ceil(classes.length / columns)));
  return (
    <>
      <div class="tiles">
        {tiles.map(({ holder, classes }) => (
          <button
            key={holder.peer}
            type="button"
            class={isOverloaded(holder) ? "bad overloaded" : troubleOf(holder)}
            aria-pressed={holder.peer === owner}
            onClick={() => setOwner(holder.peer === owner ? "" : holder.peer)}
          >
            <strong>{holder.peer}</strong>
            <Squares classes={classes} columns={columns} rows={rows} />
            {holder.percent !== undefined && (
              <span class="share">
                <ShareBar percent={holder.percent} />
                {number(holder.percent)} % of its share
              </span>
            )}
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
    </>
  );
}

function Overload({ holders }: { holders: Holder[] }) {
  const overloaded = holders.filter(isOverloaded).sort((a, b) => (b.percent ?? 0) - (a.percent ?? 0));
  const [fullest] = overloaded;
  if (!fullest) return null;
  return (
    <Notice tone="bad">
      <span>
        <RecordLink kind="peer" id={fullest.peer} /> carries {number(fullest.percent ?? 0)} % of its fair share.{" "}
        {overloaded.length > 1 && `${number(overloaded.length)} peers carry ${OVERLOADED_PERCENT} % or more.`}
      </span>
    </Notice>
  );
}

interface BodyProps {
  placement: Placement;
  percents?: Loads["percents"];
  /** Set to colour the map by load. */
  loads?: Loads;
}

function Body({ placement, percents, loads }: BodyProps) {
  const { shards, unowned, areUnownedUnserved, isPartlyMarked, isRestServed } = placement;
  const holders = useMemo(
    () => placement.holders.map((holder) => ({ ...holder, percent: percents?.get(holder.peer) })),
    [placement, percents],
  );
  const most = holders.reduce((most, { owned }) => Math.max(most, owned), 1);
  const isLarge = holders.length > TILES_MAX;
  const totals = `${count(shards, "shard")} on ${count(holders.length, "peer")}`;
  return (
    <div class={isRestServed ? "map" : "map stale"}>
      {unowned > 0 && (
        <Notice tone={areUnownedUnserved ? "bad" : "quiet"}>{count(unowned, "shard")} without an owner</Notice>
      )}
      <Overload holders={holders} />
      {loads ? (
        <>
          <div class="heat-legend">
            <p class="legend">{totals}, in order of their key hashes</p>
            <HeatScale />
          </div>
          {shards > COLOURED_MAX && (
            <small>Only the {number(COLOURED_MAX)} heaviest are drawn, and the mean is theirs.</small>
          )}
          <ShardSquares loads={loads} />
        </>
      ) : (
        <>
          <ul class="legend">
            <li>{totals}</li>
            <li class="good">{isRestServed ? "served" : "unknown"}</li>
            <li class="busy">moving</li>
            <li class="warn">paused or uncertain</li>
            <li class="bad">unserved{isLarge && " or overloaded"}</li>
            <li class="quiet">stopped</li>
          </ul>
          {isLarge && <PeerSquares holders={holders} most={most} />}
        </>
      )}
      {isLarge && <h3>Peers with exceptions or the most load</h3>}
      {holders.length > 0 && <Tiles holders={isLarge ? notable(holders) : holders} most={most} loads={loads} />}
      {isPartlyMarked && <Notice tone="warn">Only the first {number(MARKED_MAX)} of each kind are marked.</Notice>}
    </div>
  );
}

export function ShardMap({ namespace }: { namespace: string }) {
  const [colour, setColour] = useParam("colour");
  const isByLoad = colour === "load";
  const query = usePlacement(namespace);
  const { data: loads, error } = useLoads(namespace, isByLoad);
  const coloured = isByLoad && loads?.withShards ? loads : undefined;
  const colours = (
    <div class="switch">
      <button type="button" aria-label="Colour by status" aria-pressed={!isByLoad} onClick={() => setColour("")}>
        Status
      </button>
      <button type="button" aria-label="Colour by load" aria-pressed={isByLoad} onClick={() => setColour("load")}>
        Load
      </button>
    </div>
  );
  return (
    <Section title="Shard map" aside={colours}>
      {error?.isTransient && <Notice tone="warn">The leader does not respond, so the load may be out of date.</Notice>}
      {isByLoad && error && !error.isTransient && <ProblemNotice problem={error.problem} />}
      {coloured && !coloured.heaviest && <NoLoad />}
      <Loaded query={query}>
        {(placement) => (
          <Body placement={placement} percents={loads?.percents} loads={coloured?.heaviest && coloured} />
        )}
      </Loaded>
    </Section>
  );
}
