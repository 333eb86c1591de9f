// Lists of shards, and the page of one shard.

import { ActionButtons } from "../actions/buttons";
import { shardActions } from "../actions/catalog";
import type { Reader } from "../api/client";
import type { Change, Serving, Shard } from "../api/types";
import { POLL_MS } from "../state/live";
import { record, useList, useQuery } from "../state/query";
import { href, useParam } from "../state/router";
import { useIsKnown } from "../state/summary";
import { EnumFilter, FilterField, SelectField } from "../ui/fields";
import { words } from "../ui/format";
import { Facts, Loaded, Page, Section } from "../ui/layout";
import { describeWidth, precedes, Range } from "../ui/range";
import { ServingBadge, ServingNotice } from "../ui/serving";
import { ListTable } from "../ui/table";
import { Badge, RecordLink, reasonOf, Time } from "../ui/text";

/** The most shards of one owner among which a shard's neighbours are searched. */
const SIBLINGS_MAX = 5000;
/** Lists omit `serving` for served shards. */
const SERVED: Serving = { state: "SERVED", cause: "", detail: "", peer: "" };

interface Filter {
  namespace?: string;
  owner?: string;
  status?: Shard["status"];
  notServed?: true;
}

function matches({ namespace, owner, status }: Filter, shard?: Shard): boolean {
  return (
    shard !== undefined &&
    (!namespace || shard.namespace === namespace) &&
    (!owner || shard.owner === owner.toLowerCase()) &&
    (!status || shard.status === status)
  );
}

function ownerOf({ owner }: Shard) {
  return owner ? <RecordLink kind="peer" id={owner} /> : <Badge value="no owner" />;
}

/** An active shard or namespace may be unserved, so only a serving state is green. */
export function StatusBadge({ status }: { status: string }) {
  return <Badge value={status} tone={status === "ACTIVE" ? "quiet" : undefined} />;
}

/** Returns the lowest key hash of a shard. */
function firstHashOf({ range, shard, shardCount }: Shard): string {
  const shards = BigInt(shardCount || 1);
  return range?.first ?? (((BigInt(shard) << 64n) + shards - 1n) / shards).toString(16).padStart(16, "0");
}

function linksTo(peers: string[]) {
  return (
    peers.length > 0 && (
      <span class="chips">
        {peers.map((peer) => (
          <RecordLink key={peer} kind="peer" id={peer} />
        ))}
      </span>
    )
  );
}

export function ShardTable({ first, empty, ...filter }: Filter & { first?: number; empty: string }) {
  const shards = useList((reader, limit) => reader.list("/meshkit/shards", filter, limit), [filter], {
    on: ({ before, after }) => matches(filter, before?.shard) || matches(filter, after?.shard),
    everyMs: POLL_MS,
    first,
  });
  const isKnown = useIsKnown(shards);
  return (
    <ListTable
      query={shards}
      rowKey={(shard) => `${shard.namespace}/${shard.shard}`}
      empty={empty}
      columns={{
        Shard: (shard) => <RecordLink kind="shard" id={`${shard.namespace}/${shard.shard}`} />,
        Serving: ({ serving = SERVED }) => <ServingBadge serving={serving} isKnown={isKnown} />,
        Status: (shard) => <StatusBadge status={shard.status} />,
        Cause: ({ serving }) => isKnown && serving?.cause && <code title={serving.detail}>{serving.cause}</code>,
        Since: ({ serving }) => isKnown && serving?.since && <Time at={serving.since} />,
        Range: ({ range }) => range && <Range of={range} />,
        Owner: (shard) => !filter.owner && ownerOf(shard),
        "Moving to": ({ moving }) => moving && <RecordLink kind="peer" id={moving.to} />,
        Replicas: (shard) => linksTo(shard.replicas),
        Readers: (shard) => linksTo(shard.readers),
        Changed: (shard) => <Time at={shard.changedAt} />,
      }}
    />
  );
}

export function FilteredShards({ namespace }: { namespace?: string }) {
  const [owner, setOwner] = useParam("owner");
  const [status, setStatus] = useParam<Shard["status"]>("status");
  const [served, setServed] = useParam("served");
  return (
    <>
      <div class="filters">
        <FilterField label="Owner" placeholder="peer id" value={owner} onChange={setOwner} />
        <EnumFilter
          label="Status"
          value={status}
          onChange={setStatus}
          values={["ACTIVE", "MOVING", "PAUSED", "DISABLED"]}
        />
        <SelectField
          label="Serving"
          value={served}
          onChange={setServed}
          options={[
            ["", "Any"],
            ["no", "Not served"],
          ]}
        />
      </div>
      <ShardTable
        notServed={served === "no" || undefined}
        namespace={namespace}
        owner={owner}
        status={status}
        first={25}
        empty="No shard matches."
      />
    </>
  );
}

export function ShardsPage() {
  const [namespace] = useParam("namespace");
  return (
    <Page title="Shards" parent={namespace ? [namespace, "namespaces", namespace] : ["Namespaces", "namespaces"]}>
      <div class="card">
        <FilteredShards namespace={namespace} />
      </div>
    </Page>
  );
}

/** Returns the adjacent shards that have the same owner. Only those can be merged with the shard. */
function useNeighbours(shard?: Shard): Shard[] | undefined {
  const { namespace = "", owner = "", range } = shard ?? {};
  const read = async (reader: Reader) => {
    if (!range) return undefined;
    const { items } = await reader.list("/meshkit/shards", { namespace, owner }, SIBLINGS_MAX);
    const isAdjacent = (other: Shard) => other.range && (precedes(other.range, range) || precedes(range, other.range));
    return items.filter((other) => other.owner === owner && isAdjacent(other));
  };
  const on = ({ before, after }: Change) => [before, after].some((it) => matches({ namespace, owner }, it?.shard));
  return useQuery(read, [namespace, owner, range], { on }).data;
}

export function ShardPage({ namespace, shard: index }: { namespace: string; shard: number }) {
  const id = `${namespace}/${index}`;
  const params = { namespace, shard: index };
  const on = record("shard", id);
  const query = useQuery((reader) => reader.get("/meshkit/shards/{namespace}/{shard}", params), [id], {
    on,
    everyMs: POLL_MS,
  });
  const isKnown = useIsKnown(query);
  const history = useList(
    (reader, limit) => reader.list("/meshkit/shards/{namespace}/{shard}/history", params, limit),
    [id, query.data?.serving?.cause],
    { on, first: 20 },
  );
  const shard = query.data;
  const neighbours = useNeighbours(shard);
  return (
    <Page
      title={id}
      parent={[namespace, "namespaces", namespace]}
      badges={
        shard && (
          <>
            <ServingBadge serving={shard.serving} isKnown={isKnown} />
            <StatusBadge status={shard.status} />
          </>
        )
      }
      actions={shard && <ActionButtons actions={shardActions(shard, neighbours)} />}
    >
      <ServingNotice serving={shard?.serving} isKnown={isKnown} />
      <Loaded query={query}>{(shard) => <Details shard={shard} neighbours={neighbours} />}</Loaded>
      <Section
        title="History"
        aside={shard && <a href={href(["why", namespace], { hash: firstHashOf(shard) })}>Timeline of its first key</a>}
      >
        <ListTable
          query={history}
          rowKey={(entry) => entry.revision}
          empty="The kept history has no change of this shard."
          columns={{
            Action: (entry) => entry.action,
            Status: (entry) => <StatusBadge status={entry.shard?.status ?? "removed"} />,
            Owner: ({ previousOwner, shard }) =>
              [...new Set([previousOwner, shard?.owner])].filter(Boolean).join(" → "),
            Range: ({ shard }) => shard?.range && <Range of={shard.range} />,
            Time: (entry) => <Time at={entry.at} />,
            "Until then": ({ previousServing: before }) =>
              before?.cause && (
                <>
                  {words(before.state)} since <Time at={before.since} />:{" "}
                  <code title={before.detail}>{before.cause}</code>
                </>
              ),
            By: (entry) => entry.askedBy || entry.actor,
            Reason: (entry) => reasonOf({ reason: entry.reason || entry.why, ticket: entry.ticket }),
            "Part of": ({ plan, operation }) =>
              (plan && <RecordLink kind="rebalance-plan" id={plan} label="plan" />) ||
              (operation && <RecordLink kind="operation" id={operation} label="operation" />),
          }}
        />
      </Section>
    </Page>
  );
}

function Neighbours({ of }: { of: Shard[] }) {
  if (!of.length) return <>none; to merge, move an adjacent shard to this owner</>;
  const ids = of.map(({ namespace, shard }) => `${namespace}/${shard}`);
  return (
    <span class="chips">
      {ids.map((id) => (
        <RecordLink key={id} kind="shard" id={id} />
      ))}
    </span>
  );
}

function Details({ shard, neighbours }: { shard: Shard; neighbours?: Shard[] }) {
  const { moving, token, range } = shard;
  return (
    <Section title="Details">
      <Facts
        of={{
          Owner: ownerOf(shard),
          "Moving to": moving && <RecordLink kind="peer" id={moving.to} />,
          "Move step": moving && words(moving.step),
          "Moved by": moving?.actor,
          "First hash": range && <code>{range.first}</code>,
          "Last hash": range && <code>{range.last}</code>,
          Width: range && describeWidth(range),
          "Neighbours on its owner": neighbours && <Neighbours of={neighbours} />,
          Endpoints: shard.ownerEndpoints.join(", "),
          Replicas: linksTo(shard.replicas),
          Readers: linksTo(shard.readers),
          "Fencing token": token && `mesh epoch ${token.meshEpoch}, shard epoch ${token.shardEpoch}`,
          Changed: <Time at={shard.changedAt} />,
        }}
      />
    </Section>
  );
}
