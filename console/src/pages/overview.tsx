// The first page: the services, what needs a person, and the state of nodes, peers and shards.

import { useContext } from "preact/hooks";
import type { Schema, Status } from "../api/types";
import { POLL_MS } from "../state/live";
import { useList, useQuery } from "../state/query";
import { href } from "../state/router";
import { isAway, isOutdated, SummaryContext } from "../state/summary";
import { Breakdown, type Part } from "../ui/figure";
import { duration, number, words } from "../ui/format";
import { Facts, Loaded, Notice, Page, Section } from "../ui/layout";
import { Table } from "../ui/table";
import { Badge, Time, type Tone } from "../ui/text";
import { Attention, AttentionLink, findings } from "./attention";
import { OperationTable } from "./operations";
import { ClusterTable } from "./replication";
import { Services } from "./services";

export function OverviewPage() {
  const summary = useContext(SummaryContext);
  const isReplicated = Boolean(summary.status.data?.role);
  const replication = useQuery(
    async (reader) => (isReplicated ? reader.getFromLeader("/meshkit/replication", {}) : undefined),
    [isReplicated],
    { on: ["cluster"], everyMs: POLL_MS },
  );
  const running = useList((reader, limit) => reader.list("/meshkit/operations", { state: "RUNNING" }, limit), [], {
    on: ["operation"],
    first: 10,
  });
  const isComplete = summary.approvals.data && summary.plans.data && (replication.data || !isReplicated);
  const isCurrent = isComplete && !isAway(summary.status);
  const found = summary.status.data ? findings(summary.status.data, summary, replication.data) : [];
  return (
    <Page title="Overview" badges={<AttentionLink found={found} />}>
      <Loaded query={summary.status}>
        {(status) => (
          <>
            <Services />
            <Attention found={found} omitted={status.findingsOmitted} />
            {!found.length && (
              <Notice tone={isCurrent ? "good" : "quiet"}>
                <strong>{isCurrent ? "Nothing needs attention." : "Waiting for current data…"}</strong>
              </Notice>
            )}
            <Figures status={status} isStale={isOutdated(summary.status)} />
            {Boolean(running.data?.items.length) && (
              <Section title="Running operations">
                <OperationTable query={running} />
              </Section>
            )}
            {replication.data && (
              <Section title="Clusters" aside={<a href={href(["replication"])}>Replication</a>}>
                <ClusterTable status={replication.data} />
              </Section>
            )}
            <Nodes status={status} />
            {Boolean(status.credentials?.length) && <Credentials status={status} />}
          </>
        )}
      </Loaded>
    </Page>
  );
}

function Figures({ status, isStale }: { status: Status; isStale: boolean }) {
  const { peers, peersByHealth: health, shards, votersReachable, votersNeeded } = status;
  const voters = status.nodes.filter((node) => node.voter).length;
  const linked = (page: string, filter: string, parts: [Tone, number | undefined, string][]) =>
    parts.map(([tone, size, name]): Part => [tone, size ?? 0, name, href([page], { [filter]: name.toUpperCase() })]);
  return (
    <div class="figures">
      <Breakdown
        title="Quorum"
        value={isStale ? "Unknown" : status.quorum ? `${votersReachable} of ${voters}` : "Lost"}
        parts={
          isStale
            ? []
            : [
                ["good", votersReachable, `up, ${votersNeeded} needed`],
                ["bad", voters - votersReachable, "down"],
              ]
        }
      />
      <Breakdown
        title="Shards"
        value={
          shards?.unserved ? (
            <a class="bad" href={href(["shards"], { served: "no" })}>
              {number(shards.unserved)} unserved
            </a>
          ) : undefined
        }
        parts={linked("shards", "status", [
          ["quiet", shards?.active, "active"],
          ["busy", shards?.moving, "moving"],
          ["warn", shards?.paused, "paused"],
          ["bad", shards?.disabled, "disabled"],
        ])}
      />
      <Breakdown
        title="Peers by health"
        parts={linked("peers", "health", [
          ["good", health?.alive, "alive"],
          ["warn", health?.suspect, "suspect"],
          ["bad", (health?.dead ?? 0) - (health?.stopped ?? 0), "dead"],
          ["quiet", health?.stopped, "stopped"],
          ["quiet", health?.unknown, "unknown"],
        ])}
      />
      <Breakdown
        title="Peers by status"
        parts={linked("peers", "status", [
          // A peer stays active after it has gone, so only its health can be green.
          ["quiet", peers?.active, "active"],
          ["warn", peers?.cordoned, "cordoned"],
          ["busy", peers?.draining, "draining"],
          ["quiet", peers?.drained, "drained"],
        ])}
      />
    </div>
  );
}

function rebuildOf({ rebuild }: Schema<"Node">): string {
  if (!rebuild) return "";
  if (rebuild.installed || !rebuild.totalBytes) return "catching up";
  return `${Math.min(100, Math.round((100 * rebuild.sentBytes) / rebuild.totalBytes))} % of the snapshot`;
}

function Role({ node: { role, readOnly }, hasQuorum }: { node: Schema<"Node">; hasQuorum: boolean }) {
  if (!readOnly) return <Badge value={role === "LEADER" && !hasQuorum ? "last known leader" : role} />;
  return role === "UNREACHABLE" ? <Badge value="read-only, unreachable" tone="warn" /> : <Badge value="read-only" />;
}

function Nodes({ status }: { status: Status }) {
  return (
    <Section title={`Nodes of ${status.cluster}`}>
      <Table
        rows={status.nodes}
        rowKey={(node) => node.id}
        columns={{
          Node: (node) => `Node ${node.id}`,
          Role: (node) => <Role node={node} hasQuorum={status.quorum} />,
          Address: (node) => node.api.replace("https://", ""),
          Lag: ({ lagEntries }) => lagEntries !== undefined && `${number(lagEntries)} entries`,
          "Last contact": ({ lastContactMs }) => lastContactMs !== undefined && `${duration(lastContactMs / 1000)} ago`,
          Rebuild: rebuildOf,
          Version: (node) => node.version,
        }}
      />
      <Facts
        of={{
          Leader: status.leader && status.quorum ? `Node ${status.leader.id}` : "None",
          Term: status.term,
          Revision: status.revision,
          Epoch: status.epoch,
          "Feature level": status.featureLevel,
          "Certificate expires": status.certificateExpiresAt && <Time at={status.certificateExpiresAt} />,
        }}
      />
    </Section>
  );
}

function Credentials({ status }: { status: Status }) {
  return (
    <Section
      title="Everything that expires"
      aside={status.credentialsOmitted > 0 && `${number(status.credentialsOmitted)} more expire later`}
    >
      <Table
        rows={status.credentials}
        rowKey={({ kind, holder }) => `${kind} ${holder}`}
        columns={{
          Credential: ({ kind }) => words(kind),
          Holder: ({ holder }) => holder,
          Expires: ({ expiresAt }) => <Time at={expiresAt} />,
          Renewal: ({ severity }) =>
            severity && (
              <Badge
                value={severity === "critical" ? "urgent" : "due"}
                tone={severity === "critical" ? "bad" : "warn"}
              />
            ),
        }}
      />
    </Section>
  );
}
