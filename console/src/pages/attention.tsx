// Lists what needs a person, from the server's own findings. The frame reports a lost quorum on every page.

import { useState } from "preact/hooks";
import type { Schema, Status } from "../api/types";
import { href } from "../state/router";
import type { Summary } from "../state/summary";
import { count, sentence } from "../ui/format";
import { Section } from "../ui/layout";
import { More } from "../ui/table";
import { Badge, Message } from "../ui/text";

/** The severities, in the words of `mesh status`. */
const LABELS = { bad: "critical", warn: "warning", quiet: "notice" };
/** The number of findings that fit on a screen. */
const SHOWN_MAX = 5;

interface Finding {
  tone: keyof typeof LABELS;
  /** Findings of one kind have the same name. */
  name: string;
  /** The topic of its section in the manual. */
  topic?: string;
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

export function findingOf(finding: Schema<"Status.Finding">): Finding {
  const { name, severity, summary, detail, hint, service, namespace, cause } = finding;
  const isAboutService = service && !name.startsWith("PEERS_");
  const link = isAboutService ? href(["services", service]) : LINKS.find(([prefix]) => name.startsWith(prefix))?.[1];
  const more = [detail, hint].filter(Boolean).map(sentence).join(". ");
  const tone = severity === "critical" ? "bad" : severity === "notice" ? "quiet" : "warn";
  const beginsWithName = [service, namespace].includes(summary.split(" ")[0] ?? "");
  const text = beginsWithName ? summary : sentence(summary);
  return { tone, name, topic: cause || name, text, more, link, service };
}

function ofStatus({ findings = [], warnings }: Status): Finding[] {
  return [
    ...findings.map(findingOf),
    ...warnings.map((warning): Finding => ({ tone: "warn", name: "node", text: sentence(warning) })),
  ];
}

function ofReplication({ next }: Schema<"ReplicationStatus">): Finding[] {
  return next
    ? [
        {
          tone: "warn",
          name: "replication",
          text: `Replication needs a next step: \`${next}\``,
          link: href(["replication"]),
        },
      ]
    : [];
}

function ofRequests({ approvals, plans }: Summary): Finding[] {
  return [
    ...(approvals.data?.items ?? []).map(({ id, requester, action, target }): Finding => {
      return {
        tone: "warn",
        name: "approval",
        text: `${requester} asks for ${action} ${target}`,
        link: href(["approvals", id]),
      };
    }),
    ...(plans.data?.items ?? []).map(({ id, progress }): Finding => {
      const text = `A plan with ${count(progress?.total ?? 0, "move")} waits for approval`;
      return { tone: "warn", name: "plan", text, link: href(["plans", id]) };
    }),
  ];
}

/** Returns the findings, the severe ones first. */
export function findings(status: Status, summary: Summary, replication?: Schema<"ReplicationStatus">): Finding[] {
  const found = [...ofStatus(status), ...(replication ? ofReplication(replication) : []), ...ofRequests(summary)];
  const rank = ({ tone }: Finding) => Object.keys(LABELS).indexOf(tone);
  return found.sort((a, b) => rank(a) - rank(b));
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

/** Returns the first finding of each name, so that one widespread problem hides no other. */
function firstOfEachName(found: Finding[]): Finding[] {
  const names = new Set<string>();
  return found.filter(({ name }) => !names.has(name) && names.add(name));
}

/** Returns "12 critical findings, 1 notice". */
function countBySeverity(found: Finding[]): string {
  const counts = Object.entries(LABELS).flatMap(([tone, label]) => {
    const size = found.filter((one) => one.tone === tone).length;
    return size ? count(size, tone === "bad" ? "critical finding" : label) : [];
  });
  return counts.join(", ");
}

/** `omitted` is the number of findings that the node has left out. */
export function Attention({ found, omitted = 0 }: { found: Finding[]; omitted?: number }) {
  const [limit, setLimit] = useState(SHOWN_MAX);
  if (!found.length) return null;

  const isSummary = limit === SHOWN_MAX && found.length > SHOWN_MAX;
  const shown = (isSummary ? firstOfEachName(found) : found).slice(0, limit);
  const hidden = found.filter((one) => !shown.includes(one));
  return (
    <Section title="Needs attention">
      <ul class="findings" id="findings">
        {shown.map((one) => (
          <Item key={one.text + one.link + one.more} finding={one} />
        ))}
      </ul>
      {hidden.length > 0 && <More text={`Not shown: ${countBySeverity(hidden)}`} onClick={() => setLimit(limit * 4)} />}
      {omitted > 0 && (
        <p class="more">
          The node has left out {count(omitted, "further finding")}. A service's page has all of its own.
        </p>
      )}
    </Section>
  );
}

function Item({ finding: { tone, text, more, link, service, topic } }: { finding: Finding }) {
  return (
    <li>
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
          <small>
            <Message text={more} />
          </small>
        )}
        {topic && (
          <small>
            <a href={href(["manual", topic])}>What to do</a>
          </small>
        )}
      </div>
    </li>
  );
}
