// One peer: its state, drain, shards and history.

import { useContext } from "preact/hooks";
import { ActionButtons } from "../actions/buttons";
import { peerActions } from "../actions/catalog";
import type { Peer } from "../api/types";
import { record, useQuery } from "../state/query";
import { href } from "../state/router";
import { SummaryContext } from "../state/summary";
import { Facts, Loaded, Notice, Page, Section } from "../ui/layout";
import { healthOf, PeerStatusBadge } from "../ui/serving";
import { Badge, labelsOf, RecordLink, Time } from "../ui/text";
import { History } from "./audit";
import { Explanation } from "./load";
import { OperationProgress } from "./operations";
import { ShardTable } from "./shards";

export function PeerPage({ id }: { id: string }) {
  const query = useQuery((reader) => reader.get("/meshkit/peers/{id}", { id }), [id], { on: record("peer", id) });
  const requests = useContext(SummaryContext).approvals.data?.items.filter(({ target }) => target === `peer/${id}`);
  const peer = query.data;
  return (
    <Page
      title={id}
      parent={["Peers", "peers"]}
      badges={
        peer && (
          <>
            <PeerStatusBadge peer={peer} />
            <Badge value={healthOf(peer)} />
          </>
        )
      }
      actions={peer && <ActionButtons actions={peerActions(peer)} />}
    >
      {requests?.map((request) => (
        <Notice key={request.id} tone="warn">
          <a href={href(["approvals", request.id])}>
            <bdi>{request.requester}</bdi> asks for {request.action}, which waits for approval
          </a>
        </Notice>
      ))}
      <Loaded query={query}>
        {(peer) => (
          <>
            {peer.operation && <Drain id={peer.operation} />}
            <Details peer={peer} />
            <Section title="Shards">
              <ShardTable owner={id} first={20} empty="The peer owns no shard." />
              <Explanation peer={id} />
            </Section>
          </>
        )}
      </Loaded>
      <History target={`peer/${id}`} />
    </Page>
  );
}

function Drain({ id }: { id: string }) {
  const query = useQuery((reader) => reader.get("/meshkit/operations/{id}", { id }), [id], {
    on: record("operation", id),
  });
  // A drained peer can outlive the record of its drain.
  if (!query.data) return null;
  return (
    <Section title="Drain" aside={<RecordLink kind="operation" id={id} label="Open operation" />}>
      <OperationProgress operation={query.data} />
    </Section>
  );
}

function Details({ peer }: { peer: Peer }) {
  return (
    <Section title="Details">
      <Facts
        of={{
          "Status reason": peer.statusReason,
          Endpoints: peer.endpoints.join(", "),
          Cluster: peer.cluster,
          Region: peer.region,
          Zone: peer.zone,
          Role: peer.role,
          Service: peer.service && <RecordLink kind="service" id={peer.service} />,
          Weight: peer.weight,
          Labels: labelsOf(peer.labels),
          Metadata: labelsOf(peer.metadata),
          Registered: <Time at={peer.createdAt} />,
          Changed: <Time at={peer.changedAt} />,
        }}
      />
    </Section>
  );
}
