// The list of peers, with search.

import type { List, Reader } from "../api/client";
import type { Peer } from "../api/types";
import { findPeers } from "../state/peer-index";
import { type ListQuery, useList } from "../state/query";
import { useParam } from "../state/router";
import { EnumFilter, FilterField } from "../ui/fields";
import { Page } from "../ui/layout";
import { healthOf, type PeerHealth, PeerStatusBadge } from "../ui/serving";
import { ListTable } from "../ui/table";
import { Badge, labelsOf, RecordLink } from "../ui/text";

interface Filter {
  text: string;
  status?: Peer["status"];
  health?: PeerHealth;
  service?: string;
}

function searchable({ id, endpoints, zone, region, role, service, labels }: Peer): string {
  const pairs = Object.entries(labels).map(([name, value]) => `${name}=${value}`);
  return [id, ...endpoints, zone, region, role, service, ...pairs].join(" ").toLowerCase();
}

export async function searchPeers(
  reader: Reader,
  { text, status, health, service }: Filter,
  limit: number,
): Promise<List<Peer>> {
  if (!text && !health && !service) return reader.list("/meshkit/peers", { status }, limit);
  const terms = text.toLowerCase().split(/\s+/);
  const found = await findPeers(reader, (peer) => {
    if ((status && peer.status !== status) || (health && healthOf(peer) !== health)) return false;
    if (service && peer.service !== service) return false;
    const haystack = searchable(peer);
    return terms.every((term) => haystack.includes(term));
  });
  return { items: found.slice(0, limit), hasMore: found.length > limit, revision: reader.revision };
}

export function PeersPage() {
  const [text, setText] = useParam("q");
  const [status, setStatus] = useParam<Peer["status"]>("status");
  const [health, setHealth] = useParam<PeerHealth>("health");
  const [service, setService] = useParam("service");
  const filter = { text, status, health, service };
  const peers = useList((reader, limit) => searchPeers(reader, filter, limit), [filter], { on: ["peer"] });
  return (
    <Page title="Peers">
      <div class="card">
        <div class="filters">
          <FilterField label="Search" placeholder="id, address, zone or label" value={text} onChange={setText} />
          <EnumFilter
            label="Status"
            value={status}
            onChange={setStatus}
            values={["ACTIVE", "CORDONED", "DRAINING", "DRAINED"]}
          />
          <EnumFilter
            label="Health"
            value={health}
            onChange={setHealth}
            values={["ALIVE", "SUSPECT", "DEAD", "STOPPED", "UNKNOWN"]}
          />
          <FilterField label="Service" value={service} onChange={setService} />
        </div>
        <PeerTable query={peers} isFiltered={Boolean(text || status || health || service)} />
      </div>
    </Page>
  );
}

export function PeerTable({ query, isFiltered }: { query: ListQuery<Peer>; isFiltered: boolean }) {
  return (
    <ListTable
      query={query}
      rowKey={(peer) => peer.id}
      empty={isFiltered ? "No peer matches." : "No peer has registered or joined yet."}
      columns={{
        Peer: (peer) => <RecordLink kind="peer" id={peer.id} />,
        Status: (peer) => <PeerStatusBadge peer={peer} />,
        Health: (peer) => <Badge value={healthOf(peer)} />,
        Zone: (peer) => peer.zone,
        Service: ({ service }) => service && <RecordLink kind="service" id={service} />,
        Endpoint: (peer) => peer.endpoints[0],
        Labels: (peer) => labelsOf(peer.labels),
      }}
    />
  );
}
