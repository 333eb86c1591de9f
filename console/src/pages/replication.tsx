// Roles and lag of the clusters, and planned failover.

import { ActionButtons } from "../actions/buttons";
import { plannedFailover } from "../actions/catalog";
import type { Schema } from "../api/types";
import { useQuery } from "../state/query";
import { count, duration, sentence, words } from "../ui/format";
import { Facts, Loaded, Notice, Page, Section } from "../ui/layout";
import { Table } from "../ui/table";
import { Badge, Message, RecordLink, Time } from "../ui/text";

/** Lag is not a record, so it has no watch. */
const LAG_POLL_MS = 2000;

type Cluster = Schema<"ReplicationStatus.Cluster">;

/** Without contact, the active cluster knows an upper bound of the lag, and any other a lower bound. */
function lagOf({ role, lagSeconds, lagRevisions, lagIsBound }: Cluster, isSeenByActive: boolean): string {
  if (role === "active") return "";
  const bound = isSeenByActive ? "at most " : "at least ";
  return `${lagIsBound ? bound : ""}${duration(lagSeconds)}, ${count(lagRevisions, "revision")}`;
}

export function ClusterTable({ status, hasActions }: { status: Schema<"ReplicationStatus">; hasActions?: boolean }) {
  return (
    <Table
      rows={status.clusters}
      rowKey={(cluster) => cluster.id}
      columns={{
        Cluster: (cluster) => cluster.id,
        Role: (cluster) => <Badge value={cluster.role} />,
        Link: (cluster) => cluster.link && <Badge value={cluster.link} />,
        Region: (cluster) => cluster.region,
        Lag: (cluster) => lagOf(cluster, status.answeredBy === status.active),
        "Last contact": (cluster) => hasActions && <Time at={cluster.lastContact} />,
        "Can take over": ({ role, canTakeOver, why }) =>
          role !== "active" && <Message text={[canTakeOver ? "yes" : "no", why].filter(Boolean).join(", ")} />,
        "Cut tails": (cluster) => cluster.tails > 0 && cluster.tails,
        Actions: ({ id, role }) =>
          hasActions && role === "passive" && <ActionButtons isInRow actions={[plannedFailover(id)]} />,
      }}
    />
  );
}

export function ReplicationPage() {
  const query = useQuery((reader) => reader.getFromLeader("/meshkit/replication", {}), [], {
    on: ["cluster", "operation"],
    everyMs: LAG_POLL_MS,
  });
  return (
    <Page title="Replication">
      <Loaded query={query}>{(status) => <Body status={status} />}</Loaded>
    </Page>
  );
}

function Body({ status }: { status: Schema<"ReplicationStatus"> }) {
  const { failover, witness, clusters, next, advice } = status;
  return (
    <>
      {failover && (
        <Notice tone="busy" role="status">
          <strong>
            Failing over from {failover.from} to {failover.to}: {words(failover.step)}
          </strong>
          <RecordLink kind="operation" id={failover.operation} label="Open operation" />
        </Notice>
      )}
      {(next || advice) && (
        <Notice tone="warn">
          <strong>Next step</strong>
          {advice && <Message text={advice} />}
          {next && <code>{next}</code>}
        </Notice>
      )}
      <Section title="Clusters">
        <ClusterTable status={status} hasActions />
        {clusters.length <= 1 && <small>This mesh has one cluster, so it cannot fail over to another region.</small>}
      </Section>
      <Section title="Details">
        <Facts
          of={{
            "Active cluster": status.active || "None known",
            "As seen by": status.answeredBy,
            Epoch: status.epoch,
            Fencing: status.fencing,
            "Fencing note": status.fencingNote && <Message text={sentence(status.fencingNote)} />,
            "Automatic failover": status.autoFailover && (
              <Message text={`${status.autoFailover.state}: ${status.autoFailover.detail}`} />
            ),
            Witness: witness?.address,
            "Witness last heard": witness?.lastContact && <Time at={witness.lastContact} />,
            "Witness does not vote": witness?.why && <Message text={witness.why} />,
          }}
        />
      </Section>
    </>
  );
}
