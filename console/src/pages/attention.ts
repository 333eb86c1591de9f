// Lists what needs a person, from the server's own findings. The frame reports a lost quorum on every page.

import type { Schema, Status } from "../api/types";
import { href } from "../state/router";
import type { Summary } from "../state/summary";
import { count, sentence } from "../ui/format";

export interface Finding {
  tone: "bad" | "warn";
  text: string;
  /** The cause and the next step. */
  more?: string;
  link?: string | undefined;
}

/** The page that shows more about a finding, by the start of its name. */
const LINKS: [prefix: string, link: string][] = [
  ["SHARDS_", href(["namespaces"])],
  ["MASS_SILENCE", href(["peers"], { health: "SUSPECT" })],
  ["PEERS_SUSPECT", href(["peers"], { health: "SUSPECT" })],
  ["PEERS_DEAD", href(["peers"], { health: "DEAD" })],
  ["REGION_", href(["replication"])],
  ["WITNESS_", href(["replication"])],
  ["FENCING_", href(["replication"])],
  ["DISK_FILLING", href(["settings"])],
];

function ofStatus({ findings = [], warnings }: Status): Finding[] {
  return [
    ...findings.map(({ name, severity, summary, detail, hint }): Finding => {
      const link = LINKS.find(([prefix]) => name.startsWith(prefix))?.[1];
      const more = [detail, hint].filter(Boolean).map(sentence).join(". ");
      return { tone: severity === "critical" ? "bad" : "warn", text: sentence(summary), more, link };
    }),
    ...warnings.map((warning): Finding => ({ tone: "warn", text: sentence(warning) })),
  ];
}

function ofReplication({ next }: Schema<"ReplicationStatus">): Finding[] {
  return next
    ? [{ tone: "warn", text: `Replication needs a next step: \`${next}\``, link: href(["replication"]) }]
    : [];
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
  return [...ofStatus(status), ...(replication ? ofReplication(replication) : []), ...ofRequests(summary)];
}
