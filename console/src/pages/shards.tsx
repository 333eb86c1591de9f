// Lists of shards, and the page of one shard.

import { ActionButtons } from "../actions/buttons";
import { shardActions } from "../actions/catalog";
import type { Reader } from "../api/client";
import type { Change, Shard } from "../api/types";
import { record, useList, useQuery } from "../state/query";
import { useParam } from "../state/router";
import { EnumFilter, FilterField } from "../ui/fields";
import { words } from "../ui/format";
import { Facts, Loaded, Page, Section } from "../ui/layout";
import { describeWidth, precedes, Range } from "../ui/range";
import { ListTable } from "../ui/table";
import { Badge, RecordLink, reasonOf, Time } from "../ui/text";

/** The most shards of one owner among which a shard's neighbours are searched. */
const SIBLINGS_MAX = 5000;

interface Filter {
  namespace?: string;
  owner?: string;
  status?: Shard["status"];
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
  return owner ? <RecordLink kind="peer" id={owner} /> : <Badge value="no owner" tone="bad" />;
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
    first,
  });
  return (
    <ListTable
      query={shards}
      rowKey={(shard) => `${shard.namespace}/${shard.shard}`}
      empty={empty}
      columns={{
        Shard: (shard) => <RecordLink kind="shard" id={`${shard.namespace}/${shard.shard}`} />,
        Status: (shard) => <Badge value={shard.status} />,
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
      </div>
      <ShardTable namespace={namespace} owner={owner} status={status} first={25} empty="No shard matches." />
    </>
  );
}

export function ShardsPage() {
  return (
    <Page title="Shards" parent={["Namespaces", "namespaces"]}>
      <div class="card">
        <FilteredShards />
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
  const query = useQuery((reader) => reader.get("/meshkit/shards/{namespace}/{shard}", params), [id], { on });
  const history = useList(
    (reader, limit) => reader.list("/meshkit/shards/{namespace}/{shard}/history", params, limit),
    [id],
    { on, first: 20 },
  );
  const shard = query.data;
  const neighbours = useNeighbours(shard);
  return (
    <Page
      title={id}
      parent={[namespace, "namespaces", namespace]}
      badges={shard && <Badge value={shard.status} />}
      actions={shard && <ActionButtons actions={shardActions(shard, neighbours)} />}
    >
      <Loaded query={query}>{(shard) => <Details shard={shard} neighbours={neighbours} />}</Loaded>
      <Section title="History">
        <ListTable
          query={history}
          rowKey={(entry) => entry.revision}
          empty="The kept history has no change of this shard."
          columns={{
            Action: (entry) => entry.action,
            Status: (entry) => <Badge value={entry.shard?.status ?? "removed"} />,
            Owner: ({ previousOwner, shard }) =>
              [...new Set([previousOwner, shard?.owner])].filter(Boolean).join(" → "),
            Range: ({ shard }) => shard?.range && <Range of={shard.range} />,
            Time: (entry) => <Time at={entry.at} />,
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
