// Inline elements: badges, times, links to records, and messages of the server.

import { zone } from "../state/preferences";
import { href } from "../state/router";
import { useStore } from "../state/store";
import { words } from "./format";

export type Tone = "good" | "busy" | "warn" | "bad" | "quiet";

const TONES: Record<Exclude<Tone, "quiet">, string> = {
  good: "healthy served active alive leader succeeded completed approved applied done passed steady streaming ready",
  busy: "draining running executing moving creating reshaping deleting seeding investigating",
  warn: "degraded uncertain cordoned suspect paused pending_approval plan_pending staged candidate throttled maintenance seed_needed",
  bad: "unhealthy unserved dead unreachable failed rejected disabled fenced down refused",
};

export function toneOf(value: string): Tone {
  const name = words(value).replaceAll(" ", "_");
  return (Object.entries(TONES).find(([, names]) => names.split(" ").includes(name))?.[0] as Tone) ?? "quiet";
}

export function Badge({ value, tone = toneOf(value) }: { value: string; tone?: Tone }) {
  return <span class={`badge ${tone}`}>{words(value)}</span>;
}

const TIME: Intl.DateTimeFormatOptions = {
  month: "short",
  day: "numeric",
  hour: "2-digit",
  minute: "2-digit",
  second: "2-digit",
  hourCycle: "h23",
  timeZoneName: "short",
};
const formats = new Map<string, Intl.DateTimeFormat>();

export function Time({ at }: { at?: string }) {
  const timeZone = useStore(zone) === "utc" ? "UTC" : undefined;
  if (!at) return null;
  const date = new Date(at);
  if (date.getTime() === 0) return <span>never</span>;
  const year = date.getFullYear() === new Date().getFullYear() ? undefined : "numeric";
  const key = `${timeZone} ${year}`;
  const format = formats.get(key) ?? new Intl.DateTimeFormat(undefined, { ...TIME, timeZone, year });
  formats.set(key, format);
  return (
    <time dateTime={at} title={at}>
      {format.format(date)}
    </time>
  );
}

/** Shows a time of day. */
export function Clock({ atMs, withSeconds }: { atMs: number; withSeconds?: boolean }) {
  const timeZone = useStore(zone) === "utc" ? "UTC" : undefined;
  const date = new Date(atMs);
  const timeStyle = withSeconds ? "medium" : "short";
  return (
    <time dateTime={date.toISOString()}>
      {date.toLocaleTimeString(undefined, { timeStyle, hourCycle: "h23", timeZone })}
    </time>
  );
}

const PAGES = new Map([
  ["service", "services"],
  ["peer", "peers"],
  ["namespace", "namespaces"],
  ["shard", "shards"],
  ["operation", "operations"],
  ["approval", "approvals"],
  ["rebalance-plan", "plans"],
]);

function pageOf(kind: string, id: string): string | undefined {
  if (kind === "config") return href(["settings"]);
  if (kind === "cluster") return href(["replication"]);
  const page = PAGES.get(kind);
  return page && href([page, ...id.split("/")]);
}

export function RecordLink({ kind, id, label = id }: { kind: string; id: string; label?: string }) {
  if (!id) return null;
  const page = pageOf(kind, id);
  return page ? <a href={page}>{label}</a> : <bdi>{label}</bdi>;
}

/** Links a target such as "peer/web-1". */
export function Target({ name }: { name: string }) {
  const [kind = "", ...id] = name.split("/");
  return id.length ? <RecordLink kind={kind} id={id.join("/")} label={name} /> : <bdi>{name}</bdi>;
}

/** Shows a message of the server, in which backticks enclose names and commands. */
export function Message({ text }: { text: string }) {
  return <bdi>{text.split(/`([^`]*)`/).map((part, index) => (index % 2 ? <code key={part}>{part}</code> : part))}</bdi>;
}

function Reason({ of: { reason, ticket } }: { of: { reason: string; ticket: string } }) {
  return (
    <>
      <bdi>{reason}</bdi> {ticket && <bdi class="chip">{ticket}</bdi>}
    </>
  );
}

/** Returns the reason and ticket of a record, or nothing, so that tables and facts can leave the entry out. */
export function reasonOf(record: { reason: string; ticket: string }) {
  return (record.reason || record.ticket) && <Reason of={record} />;
}

export function labelsOf(labels: Record<string, string>) {
  const pairs = Object.entries(labels).map(([name, value]) => `${name}=${value}`);
  return (
    pairs.length > 0 && (
      <span class="chips">
        {pairs.map((pair) => (
          <bdi class="chip" key={pair}>
            {pair}
          </bdi>
        ))}
      </span>
    )
  );
}
