// Lists what needs a person, from the server's own findings. The frame reports a lost quorum on every page.

import type { Schema, Status } from "../api/types";
import { href } from "../state/router";
import type { Summary } from "../state/summary";
import { count, sentence } from "../ui/format";
import { Section } from "../ui/layout";
import { Badge, Message } from "../ui/text";

const LABELS = { bad: "problem", warn: "review", quiet: "notice" };

interface Finding {
  tone: keyof typeof LABELS;
  service?: string;
  text: string;
  /** The cause and the next step. */
  more?: string;
  link?: string | undefined;
}

/** The page that shows more about a finding, by the start of its name. */
const LINKS: [prefix: string, link: string][] = [
  ["SHARDS_UN", href(["shards"], { served: "no" })],
  ["MASS_SILENCE", href(["peers"], { health: "SUSPECT" })],
  ["PEERS_SUSPECT", href(["peers"], { health: "SUSPECT" })],
  ["PEERS_DEAD", href(["peers"], { health: "DEAD" })],
  ["REGION_", href(["replication"])],
  ["WITNESS_", href(["replication"])],
  ["FENCING_", href(["replication"])],
  ["DISK_FILLING", href(["settings"])],
];

export function findingOf({ name, severity, summary, detail, hint, service }: Schema<"Status.Finding">): Finding {
  const isAboutService = service && !name.startsWith("PEERS_");
  const link = isAboutService ? href(["services", service]) : LINKS.find(([prefix]) => name.startsWith(prefix))?.[1];
  const more = [detail, hint].filter(Boolean).map(sentence).join(". ");
  const tone = severity === "critical" ? "bad" : severity === "notice" ? "quiet" : "warn";
  return { tone, text: sentence(summary), more, link, service };
}

function ofStatus({ findings = [], warnings }: Status): Finding[] {
  return [
    ...findings.map(findingOf),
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

/** Leads to the findings, which the services may push below the screen. */
export function AttentionLink({ found }: { found: Finding[] }) {
  const urgent = found.filter(({ tone }) => tone !== "quiet");
  if (!urgent[0]) return null;
  return (
    <a class={`badge ${urgent[0].tone}`} href="#findings">
      {count(urgent.length, "finding")}
    </a>
  );
}

export function Attention({ found }: { found: Finding[] }) {
  if (!found.length) return null;
  return (
    <Section title="Needs attention">
      <ul class="findings" id="findings">
        {found.map(({ tone, text, more, link, service }) => (
          <li key={text + link + more}>
            <Badge value={LABELS[tone]} tone={tone} />
            <div>
              {link ? (
                <a href={link}>
                  <Message text={text} />
                </a>
              ) : (
                <Message text={text} />
              )}
              {service && !text.includes(service) && (
                <>
                  {" "}
                  <bdi class="chip">{service}</bdi>
                </>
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
