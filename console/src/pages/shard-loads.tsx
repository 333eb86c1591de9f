// The load of a namespace's shards, in order of their ranges, and of its peers.

import { useMemo } from "preact/hooks";
import type { Reader } from "../api/client";
import type { Item } from "../api/types";
import { POLL_MS } from "../state/live";
import { type Query, useQuery } from "../state/query";
import { narrow } from "../state/screen";
import { useStore } from "../state/store";
import { count, number, sum } from "../ui/format";
import { gridControls, heatClass, timesMean, useCursor } from "../ui/heat";
import { describeWidth, Range } from "../ui/range";
import { Squares } from "../ui/squares";
import { RecordLink } from "../ui/text";
import { changesShardOf } from "./shard-map-data";

/** The map colours this many of the heaviest shards. */
export const COLOURED_MAX = 1000;

type ShardLoad = Omit<Item<"/meshkit/shards:loads">, "load"> & { load?: number };

export interface Loads {
  /** In order of their ranges. */
  shards: ShardLoad[];
  heaviest?: ShardLoad;
  mean: number;
  /** Each peer's load in percent of its fair share. Peers that are compared by their number of shards are left out. */
  percents: Map<string, number>;
}

/** A fixed shard has no `range`, but its number gives the same order. */
function byRange(a: ShardLoad, b: ShardLoad): number {
  return a.range && b.range ? (a.range.first < b.range.first ? -1 : 1) : a.shard - b.shard;
}

async function readLoads(reader: Reader, namespace: string, limit: number): Promise<Loads> {
  const response = await reader.getFromLeader("/meshkit/shards:loads", { namespace, limit, heaviestFirst: true });
  const items: ShardLoad[] = response.items;
  const reported = items.flatMap(({ load }) => load ?? []);
  return {
    shards: [...items].sort(byRange),
    heaviest: items.find(({ load }) => load !== undefined),
    mean: sum(reported) / Math.max(reported.length, 1),
    percents: new Map(response.peers.filter(({ unit }) => unit !== "shards").map((it) => [it.peer, it.percent])),
  };
}

/** Load has no watch, so it is polled. Without `withShards`, only `percents` is complete. */
export function useLoads(namespace: string, withShards: boolean): Query<Loads & { withShards: boolean }> {
  const limit = withShards ? COLOURED_MAX : 1;
  return useQuery(
    async (reader) => ({ ...(await readLoads(reader, namespace, limit)), withShards }),
    [namespace, limit],
    {
      on: withShards ? changesShardOf(namespace) : [],
      everyMs: POLL_MS,
    },
  );
}

function describeLoad({ load, measured }: ShardLoad): string {
  return load === undefined ? "not reported" : `${measured ? "" : "about "}${number(load)}`;
}

export function NoLoad() {
  return (
    <div class="empty">
      <p>
        <strong>The leader knows no load of this namespace.</strong>
      </p>
      <p>
        Every peer has to call <code>record</code> of its SDK, or send <code>capacity</code> and <code>load</code> in
        heartbeats. A new leader starts without load.
      </p>
    </div>
  );
}

/** One square per shard. All have one size, so that a shard of a single hot key can be seen. */
export function ShardSquares({ loads: { shards, heaviest, mean } }: { loads: Loads }) {
  const [chosen, move] = useCursor<number>();
  const isNarrow = useStore(narrow);
  const columns = Math.max(isNarrow ? 16 : 48, Math.ceil(Math.sqrt(shards.length * (isNarrow ? 1 : 6))));
  const rows = Math.ceil(shards.length / columns);
  const classes = useMemo(() => shards.map(({ load }) => heatClass(load, mean)), [shards, mean]);
  const pointed = shards.find(({ shard }) => shard === chosen);
  const shown = pointed ?? heaviest;
  if (!shown) return null;
  const index = shards.indexOf(shown);
  const current = { column: index % columns, row: Math.floor(index / columns) };
  const controls = gridControls({ label: "Load of each shard", columns, rows, current }, (cell, input) =>
    move(cell && (shards[cell.row * columns + cell.column] ?? shards.at(-1))?.shard, input),
  );
  const { namespace, shard, owner, range, readers, load } = shown;
  return (
    <>
      <div class="shard-squares" {...controls}>
        <Squares classes={classes} columns={columns} rows={rows}>
          <rect class="cursor" x={current.column - 0.1} y={current.row - 0.1} width="1" height="1" />
        </Squares>
      </div>
      <div class="readout" aria-live={pointed ? "polite" : "off"}>
        <p>
          {!pointed && "Heaviest: "}
          <RecordLink kind="shard" id={`${namespace}/${shard}`} /> on{" "}
          {owner ? <RecordLink kind="peer" id={owner} /> : "no peer"}
          {readers.length > 0 && `, with ${count(readers.length, "reader")}`}
        </p>
        <p>
          Load {describeLoad(shown)}
          {load !== undefined && `, ${timesMean(load, mean)}`}
        </p>
        {range && (
          <p>
            <Range of={range} />, {describeWidth(range)}
          </p>
        )}
      </div>
    </>
  );
}
