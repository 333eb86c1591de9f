// The list of namespaces, and the page of one.

import { ActionButtons } from "../actions/buttons";
import { createPlan } from "../actions/catalog";
import type { Schema } from "../api/types";
import { POLL_MS } from "../state/live";
import { record, useList, useQuery } from "../state/query";
import { href, useParam } from "../state/router";
import { useIsKnown } from "../state/summary";
import { FilterField } from "../ui/fields";
import { count, number, words } from "../ui/format";
import { Facts, Loaded, Page, Section } from "../ui/layout";
import { ServingBadge, ServingNotice } from "../ui/serving";
import { ListTable } from "../ui/table";
import { RecordLink, Time } from "../ui/text";
import { HeatMap } from "./heat-map";
import { ShardMap } from "./shard-map";
import { changesShardOf } from "./shard-map-data";
import { FilteredShards, StatusBadge } from "./shards";

function ownershipOf({ ownership }: Schema<"Namespace">): string {
  return words(ownership).replace("ownership ", "");
}

function shardsOf({ elastic, shards }: Schema<"Namespace">): string {
  return elastic ? "elastic" : number(shards);
}

export function NamespacesPage() {
  const namespaces = useList((reader, limit) => reader.list("/meshkit/namespaces", {}, limit), [], {
    on: ["namespace"],
  });
  return (
    <Page title="Namespaces" actions={<a href={href(["shards"])}>All shards</a>}>
      <div class="card">
        <ListTable
          query={namespaces}
          rowKey={(namespace) => namespace.id}
          empty="There is no namespace yet."
          columns={{
            Namespace: (namespace) => <RecordLink kind="namespace" id={namespace.id} />,
            Phase: (namespace) => <StatusBadge status={namespace.phase} />,
            Shards: shardsOf,
            Replicas: (namespace) => namespace.replicas,
            Strategy: (namespace) => words(namespace.strategy),
            Ownership: ownershipOf,
            Service: ({ service }) => service && <RecordLink kind="service" id={service} />,
          }}
        />
      </div>
    </Page>
  );
}

export function NamespacePage({ id }: { id: string }) {
  const query = useQuery((reader) => reader.get("/meshkit/namespaces/{id}", { id }), [id], {
    on: record("namespace", id),
  });
  return (
    <Page
      title={id}
      parent={["Namespaces", "namespaces"]}
      badges={query.data && <StatusBadge status={query.data.phase} />}
      actions={query.data && <ActionButtons actions={[createPlan(id)]} />}
    >
      {/* The map takes longest to load, so it does not wait for the namespace. */}
      {(query.data || !query.error) && <ShardMap namespace={id} />}
      <Loaded query={query}>
        {(namespace) => (
          <>
            <HeatMap namespace={id} />
            <Section title="Shards">
              <FilteredShards namespace={id} />
            </Section>
            <Locate namespace={id} />
            <Details namespace={namespace} />
          </>
        )}
      </Loaded>
    </Page>
  );
}

function Locate({ namespace }: { namespace: string }) {
  const [key, setKey] = useParam("key");
  const query = useQuery(
    async (reader) => (key ? reader.get("/meshkit/shards:locate", { namespace, key }) : null),
    [namespace, key],
    key ? { on: changesShardOf(namespace), everyMs: POLL_MS } : { on: [] },
  );
  const isKnown = useIsKnown(query);
  return (
    <Section title="Locate a key">
      <FilterField label="Key" placeholder="such as customer-17" value={key} onChange={setKey} />
      <Loaded query={query}>
        {(shard) =>
          shard && (
            <>
              <p role="status">
                <ServingBadge serving={shard.serving} isKnown={isKnown} /> The key is in{" "}
                <RecordLink kind="shard" id={`${namespace}/${shard.shard}`} />, owned by{" "}
                {shard.owner ? <RecordLink kind="peer" id={shard.owner} /> : "no peer"}.
                {shard.readers.length > 0 && ` It has ${count(shard.readers.length, "reader")}.`}
              </p>
              <ServingNotice serving={shard.serving} isKnown={isKnown} />
              <p>
                <a href={href(["why", namespace], { key })}>Timeline of this key</a>
              </p>
            </>
          )
        }
      </Loaded>
    </Section>
  );
}

function Details({ namespace }: { namespace: Schema<"Namespace"> }) {
  const { policy, rebalance, operation, elastic, requests } = namespace;
  return (
    <Section title="Details">
      <Facts
        of={{
          Operation: operation && <RecordLink kind="operation" id={operation} />,
          Shards: shardsOf(namespace),
          "Cut bits": elastic?.cutBits,
          "Readers per shard": elastic && (elastic.readersMax ? `up to ${elastic.readersMax}` : "none"),
          Replicas: namespace.replicas,
          Strategy: words(namespace.strategy),
          Ownership: ownershipOf(namespace),
          Lease: namespace.lease,
          Service: namespace.service && <RecordLink kind="service" id={namespace.service} />,
          "Key of a request": requests?.keys.join(", "),
          Reads: requests?.reads.join(", "),
          Streams: requests?.streams.join(", "),
          Selector: namespace.selector,
          "Preferred region": namespace.region,
          "Hand-off": policy && words(policy.handOff),
          "Moves at once": policy?.movesMax,
          Rebalancing: rebalance && (rebalance.enabled ? rebalance.window || "on" : "off"),
          Created: <Time at={namespace.createdAt} />,
        }}
      />
    </Section>
  );
}
