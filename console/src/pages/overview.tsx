// The first page: what needs a person, and the state of nodes, peers and shards.

import type { ComponentChildren } from "preact";
import { useContext } from "preact/hooks";
import type { Schema, Status } from "../api/types";
import { POLL_MS } from "../state/live";
import { useList, useQuery } from "../state/query";
import { href } from "../state/router";
import { SummaryContext } from "../state/summary";
import { duration, number, sum } from "../ui/format";
import { Bar, Facts, Loaded, Notice, Page, Section } from "../ui/layout";
import { Table } from "../ui/table";
import { Badge, Message, Time, type Tone } from "../ui/text";
import { type Finding, findings } from "./attention";
import { OperationTable } from "./operations";
import { ClusterTable } from "./replication";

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
  return (
    <Page title="Overview">
      <Loaded query={summary.status}>
        {(status) => (
          <>
            <Attention
              found={findings(status, summary, replication.data)}
              isCurrent={Boolean(isComplete) && !summary.status.error}
            />
            <Figures status={status} />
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
          </>
        )}
      </Loaded>
    </Page>
  );
}

function Attention({ found, isCurrent }: { found: Finding[]; isCurrent: boolean }) {
  if (!found.length) {
    return (
      <Notice tone={isCurrent ? "good" : "quiet"}>
        <strong>{isCurrent ? "Nothing needs attention." : "Waiting for current data…"}</strong>
      </Notice>
    );
  }
  return (
    <Section title="Needs attention">
      <ul class="findings">
        {found.map(({ tone, text, more, link }) => (
          <li key={text + link}>
            <Badge value={tone === "bad" ? "problem" : "review"} tone={tone} />
            <div>
              {link ? (
                <a href={link}>
                  <Message text={text} />
                </a>
              ) : (
                <Message text={text} />
              )}
              {more && (
                <div>
                  <small>
                    <Message text={more} />
                  </small>
                </div>
              )}
            </div>
          </li>
        ))}
      </ul>
    </Section>
  );
}

type Part = [tone: Tone, size: number, label: string, link?: string];

function Figure({ title, value, parts }: { title: string; value?: ComponentChildren; parts: Part[] }) {
  const total = sum(parts.map(([, size]) => size));
  const shown = parts.filter(([, size]) => size > 0);
  return (
    <section class="card figure" aria-label={title}>
      <h2>{title}</h2>
      <strong>{value ?? number(total)}</strong>
      <Bar parts={shown.map(([tone, size]) => [tone, size])} total={total} />
      <ul class="legend">
        {shown.map(([tone, size, label, link]) => (
          <li key={label} class={tone}>
            {link ? <a href={link}>{`${number(size)} ${label}`}</a> : `${number(size)} ${label}`}
          </li>
        ))}
      </ul>
    </section>
  );
}

function Figures({ status }: { status: Status }) {
  const { peers, peersByHealth: health, shards, votersReachable, votersNeeded } = status;
  const voters = status.nodes.filter((node) => node.voter).length;
  const linked = (page: string, filter: string, parts: [Tone, number | undefined, string][]) =>
    parts.map(([tone, size, name]): Part => [tone, size ?? 0, name, href([page], { [filter]: name.toUpperCase() })]);
  return (
    <div class="figures">
      <Figure
        title="Quorum"
        value={status.quorum ? `${votersReachable} of ${voters}` : "Lost"}
        parts={[
          ["good", votersReachable, `up, ${votersNeeded} needed`],
          ["bad", voters - votersReachable, "down"],
        ]}
      />
      <Figure
        title="Shards"
        value={shards?.unserved ? `${number(shards.unserved)} unserved` : undefined}
        parts={linked("shards", "status", [
          ["good", shards?.active, "active"],
          ["busy", shards?.moving, "moving"],
          ["warn", shards?.paused, "paused"],
          ["bad", shards?.disabled, "disabled"],
        ])}
      />
      <Figure
        title="Peers by health"
        parts={linked("peers", "health", [
          ["good", health?.alive, "alive"],
          ["warn", health?.suspect, "suspect"],
          ["bad", health?.dead, "dead"],
          ["quiet", health?.unknown, "unknown"],
        ])}
      />
      <Figure
        title="Peers by status"
        parts={linked("peers", "status", [
          ["good", peers?.active, "active"],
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
