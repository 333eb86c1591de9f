// Reads a namespace's shard counts per peer, without listing its shards.

import { useMemo } from "preact/hooks";
import type { List, Reader } from "../api/client";
import type { Change, Shard } from "../api/types";
import { POLL_MS } from "../state/live";
import { type Query, useQuery } from "../state/query";
import { useIsKnown } from "../state/summary";
import { sum } from "../ui/format";

/** The most shards that the map marks as moving, as paused, and as not served. */
export const MARKED_MAX = 1000;

export interface Holder {
  peer: string;
  owned: number;
  replicas: number;
  /** A shard that is not served counts neither as moving nor as paused. */
  moving: number;
  incoming: number;
  paused: number;
  unserved: number;
  uncertain: number;
  stopped: number;
  /** The causes of the shards that are not served. */
  causes: Set<string>;
  /** Its load in percent of its fair share, if its pool reports load. */
  percent?: number;
}

export interface Placement {
  /** In order of id. */
  holders: Holder[];
  shards: number;
  unowned: number;
  areUnownedUnserved: boolean;
  /** True if the shards without a mark are known to be served. */
  isRestServed: boolean;
  isPartlyMarked: boolean;
}

async function readRecords(reader: Reader, namespace: string) {
  const list = (status: "MOVING" | "PAUSED") => reader.list("/meshkit/shards", { namespace, status }, MARKED_MAX);
  const [moving, paused] = await Promise.all([list("MOVING"), list("PAUSED")]);
  // The diff of a revision with itself has no changes, only the counts.
  const range = { fromRevision: moving.revision, toRevision: moving.revision };
  const { loads, shards } = await reader.get("/meshkit/shards:diff", { namespace, ...range });
  return { moving, paused, loads, shards };
}

function placementOf(records: Awaited<ReturnType<typeof readRecords>>, notServed?: List<Shard>): Placement {
  const { moving, paused, loads, shards } = records;
  const none = { owned: 0, replicas: 0, moving: 0, incoming: 0, paused: 0, unserved: 0, uncertain: 0, stopped: 0 };
  const holders = new Map<string, Holder>();
  const holder = (peer: string) => {
    const found = holders.get(peer) ?? { peer, causes: new Set<string>(), ...none };
    holders.set(peer, found);
    return found;
  };
  for (const load of loads) Object.assign(holder(load.peer), { owned: load.ownedAfter, replicas: load.replicasAfter });
  const marked = new Set<number>();
  for (const { shard, owner, serving } of notServed?.items ?? []) {
    if (!serving?.cause) continue;
    marked.add(shard);
    holder(owner).causes.add(serving.cause);
    holder(owner)[serving.state === "UNSERVED" ? "unserved" : serving.state === "STOPPED" ? "stopped" : "uncertain"]++;
  }
  for (const shard of moving.items) {
    if (!marked.has(shard.shard)) holder(shard.owner).moving++;
    holder(shard.moving?.to ?? "").incoming++;
  }
  for (const shard of paused.items) if (!marked.has(shard.shard)) holder(shard.owner).paused++;
  const areUnownedUnserved = holder("").unserved > 0;
  holders.delete("");
  return {
    holders: [...holders.values()].sort((a, b) => (a.peer < b.peer ? -1 : 1)),
    shards,
    unowned: shards - sum(loads.map((load) => load.ownedAfter)),
    areUnownedUnserved,
    isPartlyMarked: moving.hasMore || paused.hasMore || notServed?.hasMore === true,
    isRestServed: notServed?.hasMore === false,
  };
}

export function changesShardOf(namespace: string): (change: Change) => boolean {
  return ({ before, after }) => (after ?? before)?.shard?.namespace === namespace;
}

export function usePlacement(namespace: string): Query<Placement> {
  const on = changesShardOf(namespace);
  const records = useQuery((reader) => readRecords(reader, namespace), [namespace], { on });
  const serving = useQuery(
    (reader) => reader.list("/meshkit/shards", { namespace, notServed: true }, MARKED_MAX),
    [namespace],
    { on: (change) => on(change) || change.before?.peer?.health !== change.after?.peer?.health, everyMs: POLL_MS },
  );
  const notServed = useIsKnown(serving) ? serving.data : undefined;
  const data = useMemo(() => records.data && placementOf(records.data, notServed), [records.data, notServed]);
  return { data, error: records.error };
}
