// Reads a namespace's shard counts per peer, without listing its shards.

import { useMemo } from "preact/hooks";
import type { Reader } from "../api/client";
import type { Change } from "../api/types";
import { type Query, useQuery } from "../state/query";
import { sum } from "../ui/format";

/** The most shards of each exceptional status, and the most peers of each health, that the map marks. */
export const MARKED_MAX = 1000;

export interface Holder {
  peer: string;
  owned: number;
  replicas: number;
  moving: number;
  incoming: number;
  paused: number;
  disabled: number;
  /** Set if the peer is suspect or dead. */
  silence?: string;
  /** Its load in percent of its fair share, if its pool reports load. */
  percent?: number;
}

export interface Placement {
  /** In order of id. */
  holders: Holder[];
  shards: number;
  unowned: number;
  isPartlyMarked: boolean;
}

async function readPlacement(reader: Reader, namespace: string): Promise<Placement> {
  const list = (status: "MOVING" | "PAUSED" | "DISABLED") =>
    reader.list("/meshkit/shards", { namespace, status }, MARKED_MAX);
  const [moving, paused, disabled] = await Promise.all([list("MOVING"), list("PAUSED"), list("DISABLED")]);
  // The diff of a revision with itself has no changes, only the counts.
  const range = { fromRevision: moving.revision, toRevision: moving.revision };
  const { loads, shards } = await reader.get("/meshkit/shards:diff", { namespace, ...range });
  const holders = new Map<string, Holder>();
  const holder = (peer: string) => {
    const found = holders.get(peer) ?? { peer, owned: 0, replicas: 0, moving: 0, incoming: 0, paused: 0, disabled: 0 };
    holders.set(peer, found);
    return found;
  };
  for (const load of loads) Object.assign(holder(load.peer), { owned: load.ownedAfter, replicas: load.replicasAfter });
  for (const shard of moving.items) {
    holder(shard.owner).moving++;
    holder(shard.moving?.to ?? "").incoming++;
  }
  for (const shard of paused.items) holder(shard.owner).paused++;
  for (const shard of disabled.items) holder(shard.owner).disabled++;
  holders.delete("");
  return {
    holders: [...holders.values()].sort((a, b) => (a.peer < b.peer ? -1 : 1)),
    shards,
    unowned: shards - sum(loads.map((load) => load.ownedAfter)),
    isPartlyMarked: moving.hasMore || paused.hasMore || disabled.hasMore,
  };
}

async function readSilent(reader: Reader) {
  const read = (health: "SUSPECT" | "DEAD") => reader.getFromLeader("/meshkit/presence", { health, limit: MARKED_MAX });
  const pages = await Promise.all([read("SUSPECT"), read("DEAD")]);
  return {
    health: new Map(pages.flatMap(({ items }) => items.map(({ peer, health }) => [peer, health.toLowerCase()]))),
    hasMore: pages.some(({ nextCursor }) => nextCursor),
  };
}

export function changesShardOf(namespace: string): (change: Change) => boolean {
  return ({ before, after }) => (after ?? before)?.shard?.namespace === namespace;
}

export function usePlacement(namespace: string): Query<Placement> & { isHealthUnknown: boolean } {
  const placement = useQuery((reader) => readPlacement(reader, namespace), [namespace], {
    on: changesShardOf(namespace),
  });
  const silent = useQuery(readSilent, [], { on: ({ before, after }) => before?.peer?.health !== after?.peer?.health });
  const data = useMemo(
    () =>
      placement.data && {
        ...placement.data,
        holders: placement.data.holders.map((holder) => ({ ...holder, silence: silent.data?.health.get(holder.peer) })),
        isPartlyMarked: placement.data.isPartlyMarked || silent.data?.hasMore === true,
      },
    [placement.data, silent.data],
  );
  return { data, error: placement.error, isHealthUnknown: silent.error !== undefined };
}
