// The list of services, and the page of one service.

import { useContext } from "preact/hooks";
import type { ApiError, List, Reader } from "../api/client";
import type { Change, Service } from "../api/types";
import { POLL_MS } from "../state/live";
import { useList, useQuery } from "../state/query";
import { href } from "../state/router";
import { isOutdated, SummaryContext, useIsKnown } from "../state/summary";
import { Figure, Legend, type Part } from "../ui/figure";
import { count, number, percent, sentence } from "../ui/format";
import { ageOf, KeyName, outputOf } from "../ui/key-failure";
import { Facts, Loaded, Notice, Page, Section } from "../ui/layout";
import { Cause } from "../ui/serving";
import { ListTable, LongTable, Table } from "../ui/table";
import { Badge, Message, RecordLink, Time } from "../ui/text";
import { Attention, findingOf } from "./attention";
import { extremeOf, formatted, HourPlot, MEASURES, SERVED } from "./last-hour";

const FIRST_SERVICES = 10;
const FIRST_SERVICES_OF_PAGE = 50;

function peersOf({ name, peers }: Service): Part[] {
  const link = (health: string) => href(["peers"], { service: name, health });
  return [
    ["good", peers?.alive ?? 0, "alive", link("ALIVE")],
    ["busy", peers?.starting ?? 0, "starting", link("UNKNOWN")],
    ["warn", peers?.suspect ?? 0, "suspect", link("SUSPECT")],
    ["bad", peers?.dead ?? 0, "dead", link("DEAD")],
    ["quiet", peers?.stopped ?? 0, "stopped", link("STOPPED")],
  ];
}

/** A service that has never run raises no alarm, but it is not green either. `mesh` uses the same words. */
function healthOf(service: Service): string {
  const hasPeers = peersOf(service).some(([, size]) => size > 0);
  return service.health === "healthy" && service.served === 0 && !hasPeers ? "no peers" : service.health;
}

/** Returns the share of all requests that were refused for lack of a key. They count in no other figure. */
function keylessShare({ traffic }: Service): number {
  const keyless = traffic?.keylessPerSecond ?? 0;
  return keyless && keyless / (keyless + (traffic?.requestsPerSecond ?? 0));
}

function changesService({ kind, before, after }: Change): boolean {
  return kind === "namespace" || before?.peer?.health !== after?.peer?.health;
}

/** Reads the first services by name, and the troubled ones, which come first. */
async function readServices(reader: Reader, troubled: string[], limit: number): Promise<List<Service>> {
  const list = await reader.list("/meshkit/services", {}, limit);
  const beyond = troubled.filter((name) => list.hasMore && !list.items.some((service) => service.name === name));
  const read = (name: string) => reader.getFromLeader("/meshkit/services/{name}", { name });
  const items = [...list.items, ...(await Promise.all(beyond.slice(0, FIRST_SERVICES).map(read)))];
  const rank = ({ health }: Service) => ["degraded", "unhealthy"].indexOf(health);
  return { ...list, items: items.sort((a, b) => rank(b) - rank(a)) };
}

function Unknown() {
  return (
    <Notice tone="warn">
      This page cannot tell which keys are served now. If the control plane is down, peers stop their exclusive shards
      when their leases expire.
    </Notice>
  );
}

/** Returns true for an error that `Unknown` does not explain. */
function isRefusal(error?: ApiError): boolean {
  return error !== undefined && !error.isTransient;
}

export function ServicesPage() {
  return (
    <Page title="Services">
      <div class="card">
        <ServiceTable first={FIRST_SERVICES_OF_PAGE} />
      </div>
    </Page>
  );
}

export function Services() {
  return (
    <Section title="Services">
      <ServiceTable first={FIRST_SERVICES} />
    </Section>
  );
}

function ServiceTable({ first }: { first: number }) {
  const status = useContext(SummaryContext).status.data;
  const alarming = status?.findings?.filter(({ service, severity }) => service && severity !== "notice") ?? [];
  const troubled = [...new Set(alarming.map(({ service }) => service))];
  const query = useList((reader, limit) => readServices(reader, troubled, limit), [troubled, status?.health], {
    on: changesService,
    everyMs: POLL_MS,
    first,
  });
  const isKnown = useIsKnown(query);
  const isUnknown = !isKnown && !isRefusal(query.error);
  const measures = MEASURES.map((measure) => [measure.title, (it: Service) => isKnown && formatted(measure, it)]);
  return (
    <>
      {isUnknown && <Unknown />}
      {(query.data || !isUnknown) && (
        <ListTable
          query={isUnknown ? { ...query, error: undefined } : query}
          rowKey={({ name }) => name}
          empty="There is no service yet."
          columns={{
            Service: ({ name }) => <RecordLink kind="service" id={name} />,
            Health: (service) => <Badge value={isKnown ? healthOf(service) : "unknown"} />,
            ...Object.fromEntries(measures),
            "Without a key": (service) => isKnown && keylessShare(service) > 0 && percent(keylessShare(service)),
            Peers: (service) => isKnown && <Legend parts={peersOf(service)} />,
            "Awake keys": ({ awakeKeys }) => isKnown && awakeKeys > 0 && number(awakeKeys),
            Moves: ({ moving }) => isKnown && moving > 0 && number(moving),
            "Served, last hour": (service) => isKnown && <HourPlot measure={SERVED} service={service} />,
          }}
        />
      )}
    </>
  );
}

export function ServicePage({ name }: { name: string }) {
  const query = useQuery((reader) => reader.getFromLeader("/meshkit/services/{name}", { name }), [name], {
    on: (change) => changesService(change) || change.kind === "shard",
    everyMs: POLL_MS,
  });
  const isKnown = useIsKnown(query);
  const { status } = useContext(SummaryContext);
  const isLoading = !status.data && !isOutdated(status);
  const service = isLoading ? undefined : query.data;
  return (
    <Page
      title={name}
      parent={["Services", "services"]}
      badges={service && <Badge value={isKnown ? healthOf(service) : "unknown"} />}
    >
      {isKnown || isLoading || isRefusal(query.error) ? (
        <Loaded query={{ ...query, data: service }}>{(service) => <Present service={service} />}</Loaded>
      ) : (
        <Unknown />
      )}
      {service && <Namespaces service={service} />}
    </Page>
  );
}

function Present({ service }: { service: Service }) {
  const peers = peersOf(service);
  return (
    <>
      <div class="figures">
        {MEASURES.map((measure) => (
          <Figure key={measure.title} title={measure.title} value={formatted(measure, service) ?? "–"}>
            <HourPlot measure={measure} service={service} />
            <small>{extremeOf(measure, service)}</small>
          </Figure>
        ))}
      </div>
      <Attention found={service.findings.map((finding) => ({ ...findingOf(finding), service: "", link: undefined }))} />
      <FailedRequests service={service} />
      {service.failedKeys?.length > 0 && <FailedKeys service={service} />}
      {service.outages.length > 0 && <Outages service={service} />}
      {service.moving > 0 && <Moves service={service} />}
      <Section title="Details">
        <Facts
          of={{
            Peers: peers.some(([, size]) => size > 0) ? <Legend parts={peers} /> : "none",
            Shards: number(service.shards),
            "Awake keys": service.awakeKeys > 0 ? number(service.awakeKeys) : undefined,
          }}
        />
      </Section>
    </>
  );
}

/** Shows the share of the requests for each way in which they fail, or nothing if none fails. */
function FailedRequests({ service }: { service: Service }) {
  const { traffic } = service;
  if (!traffic) return null;
  const shares = Object.entries({
    "Server error": traffic.serverErrorsPerSecond / traffic.requestsPerSecond,
    "Client gave up": traffic.abandonedPerSecond / traffic.requestsPerSecond,
    "Reached no owner": traffic.undeliveredPerSecond / traffic.requestsPerSecond,
    "Refused as overloaded": traffic.overloadedPerSecond / traffic.requestsPerSecond,
    "Refused for lack of a key": keylessShare(service),
  }).filter(([, share]) => share > 0);
  if (!shares.length) return null;
  return (
    <Section title="Failed requests">
      <Facts of={Object.fromEntries(shares.map(([name, share]) => [name, percent(share)]))} />
    </Section>
  );
}

function FailedKeys({ service: { failedKeys, namespaces } }: { service: Service }) {
  // A failure names no namespace.
  const [namespace] = namespaces.length === 1 ? namespaces : [];
  return (
    <Section title="Failed keys">
      <Table
        rows={failedKeys}
        rowKey={({ peer, keyHash }) => `${peer}/${keyHash}`}
        columns={{
          Key: (failure) =>
            namespace ? (
              <a href={href(["why", namespace], { hash: failure.keyHash })}>
                <KeyName of={failure} />
              </a>
            ) : (
              <KeyName of={failure} />
            ),
          Peer: ({ peer }) => <RecordLink kind="peer" id={peer} />,
          Failed: ageOf,
          Reason: ({ reason }) => <bdi>{sentence(reason)}</bdi>,
          "Exit code": ({ exitCode }) => exitCode,
          "Last lines": outputOf,
        }}
      />
    </Section>
  );
}

function Outages({ service: { outages } }: { service: Service }) {
  return (
    <Section title="Not served">
      <LongTable
        rows={outages}
        first={10}
        rowKey={({ namespace, shard }) => `${namespace}/${shard}`}
        columns={{
          Shards: ({ namespace, shards }) => (
            <a href={href(["shards"], { namespace, served: "no" })}>
              {count(shards, "shard")} of {namespace}
            </a>
          ),
          State: ({ serving }) => serving && <Badge value={serving.state} />,
          Since: ({ serving }) => <Time at={serving?.since} />,
          Longest: ({ namespace, shard }) => <RecordLink kind="shard" id={`${namespace}/${shard}`} />,
          Cause: ({ serving }) => serving && <Cause of={serving} />,
        }}
      />
    </Section>
  );
}

function Moves({ service: { moves, moving } }: { service: Service }) {
  return (
    <Section title="Moves" aside={moving > moves.length && `The oldest ${moves.length} of ${number(moving)}`}>
      <Table
        rows={moves}
        rowKey={({ namespace, shard }) => `${namespace}/${shard}`}
        columns={{
          Shard: ({ namespace, shard }) => <RecordLink kind="shard" id={`${namespace}/${shard}`} />,
          Step: ({ moving }) => moving && <Badge value={moving.step} tone="busy" />,
          From: ({ from }) => from && <RecordLink kind="peer" id={from} />,
          To: ({ moving }) => moving && <RecordLink kind="peer" id={moving.to} />,
          Since: ({ since }) => since && <Time at={since} />,
          "Blocked by": ({ blockedBy }) => blockedBy && <Message text={sentence(blockedBy)} />,
        }}
      />
    </Section>
  );
}

function Namespaces({ service: { namespaces } }: { service: Service }) {
  return (
    <Section title="Namespaces">
      <LongTable
        rows={namespaces}
        rowKey={(id) => id}
        empty="The service has no namespace."
        columns={{
          Namespace: (id) => <RecordLink kind="namespace" id={id} />,
          Timeline: (id) => <a href={href(["why", id])}>Why was a key down?</a>,
        }}
      />
    </Section>
  );
}
