// Lists what needs a person, from the server's own findings. The frame reports a lost quorum on every page.

import type { Schema, Status } from "../api/types";
import { href } from "../state/router";
import type { Summary } from "../state/summary";
import { count, sentence, words } from "../ui/format";

export interface Finding {
  tone: "bad" | "warn";
  text: string;
  link?: string;
}

type Candidate = Finding | false;

function ofNodes(status: Status): Candidate[] {
  return [
    (!status.quorum || status.unhealthyReason !== "") && { tone: "bad", text: "Writes have stopped" },
    ...status.alarms.map(({ name, node, detail }): Finding => {
      return { tone: "bad", text: `Alarm ${name}${node ? ` on node ${node}` : ""}: ${detail}` };
    }),
    ...status.nodes.map(({ id, role }): Candidate => {
      return role === "UNREACHABLE" && { tone: "bad", text: `Node ${id} is unreachable` };
    }),
    ...status.warnings.map((warning): Finding => ({ tone: "warn", text: sentence(warning) })),
  ];
}

function ofDataPlane({ peersByHealth, shards }: Status): Candidate[] {
  const { dead = 0, suspect = 0 } = peersByHealth ?? {};
  const { unowned = 0, ownedBySilent = 0 } = shards ?? {};
  const namespaces = href(["namespaces"]);
  return [
    unowned > 0 && { tone: "bad", text: `${count(unowned, "shard")} without an owner`, link: namespaces },
    ownedBySilent > 0 && { tone: "bad", text: `${count(ownedBySilent, "shard")} on silent peers`, link: namespaces },
    dead > 0 && { tone: "bad", text: count(dead, "dead peer"), link: href(["peers"], { health: "DEAD" }) },
    suspect > 0 && { tone: "warn", text: count(suspect, "suspect peer"), link: href(["peers"], { health: "SUSPECT" }) },
  ];
}

function ofReplication({ clusters, next }: Schema<"ReplicationStatus">): Candidate[] {
  const link = href(["replication"]);
  const broken = clusters.filter((cluster) => ["down", "refused", "seed_needed"].includes(cluster.link));
  return [
    ...broken.map((cluster): Finding => ({ tone: "bad", text: `Link to ${cluster.id}: ${words(cluster.link)}`, link })),
    next !== "" && { tone: "warn", text: `Replication needs a next step: \`${next}\``, link },
  ];
}

function ofRequests({ approvals, plans }: Summary): Finding[] {
  return [
    ...(approvals.data?.items ?? []).map(({ id, requester, action, target }): Finding => {
      return { tone: "warn", text: `${requester} asks for ${action} ${target}`, link: href(["approvals", id]) };
    }),
    ...(plans.data?.items ?? []).map(({ id, progress }): Finding => {
      const text = `A plan with ${count(progress?.total ?? 0, "move")} waits for approval`;
      return { tone: "warn", text, link: href(["plans", id]) };
    }),
  ];
}

/** Returns the findings, the severe ones first. */
export function findings(status: Status, summary: Summary, replication?: Schema<"ReplicationStatus">): Finding[] {
  return [...ofNodes(status), ...ofDataPlane(status), ...(replication ? ofReplication(replication) : [])]
    .filter((candidate) => candidate !== false)
    .concat(ofRequests(summary))
    .sort((a, b) => Number(b.tone === "bad") - Number(a.tone === "bad"));
}
