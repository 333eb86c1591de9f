// The timeline of one key: its owners, and each interval in which it was not served.

import { useContext } from "preact/hooks";
import type { Reader } from "../api/client";
import type { Schema } from "../api/types";
import { POLL_MS } from "../state/live";
import { useQuery } from "../state/query";
import { useParam } from "../state/router";
import { isAway, SummaryContext, useIsKnown } from "../state/summary";
import { FilterField, SelectField, TimeFilter } from "../ui/fields";
import { duration, sentence, words } from "../ui/format";
import { ageOf, KeyName, outputOf } from "../ui/key-failure";
import { Facts, Loaded, Notice, Page, Section } from "../ui/layout";
import { Cause, ServingBadge } from "../ui/serving";
import { Clock, Message, RecordLink, reasonOf, Time, toneOf } from "../ui/text";

type Timeline = Schema<"KeyTimeline">;
type Interval = Timeline["outages"][number];

const PERIODS: [string, string][] = [
  ["300s", "5 minutes"],
  ["", "1 hour"],
  ["21600s", "6 hours"],
  ["86400s", "1 day"],
  ["604800s", "7 days"],
];

/** Splits an outage at each change of state, so that a long stop before a short start does not count as unserved. */
function byState({ serving, until, laterCauses }: Interval): Interval[] {
  const index = laterCauses.findIndex(({ state }) => state !== serving?.state);
  const next = laterCauses[index];
  if (!next) return [{ serving, until, laterCauses }];
  return [
    { serving, until: next.since, laterCauses: laterCauses.slice(0, index) },
    ...byState({ serving: next, until, laterCauses: laterCauses.slice(index + 1) }),
  ];
}

export function WhyPage({ namespace }: { namespace: string }) {
  const [key, setKey] = useParam("key");
  const [since, setSince] = useParam("since");
  const [[hash], [at]] = [useParam("hash"), useParam("at")];
  const params = { namespace, key, keyHash: key ? "" : hash, since, at };
  return (
    <Page title="Timeline of a key" parent={[namespace, "namespaces", namespace]}>
      <div class="card">
        <div class="filters even">
          <FilterField label="Key" placeholder="such as customer-17" value={key} onChange={setKey} />
          <SelectField label="Period" value={since} onChange={setSince} options={PERIODS} />
          <TimeFilter label="Until" name="at" />
        </div>
      </div>
      {key || hash ? (
        <Result
          key={JSON.stringify(params)}
          read={(reader) => reader.get("/meshkit/shards:why", params)}
          endsNow={!at || Date.parse(at) > Date.now()}
        />
      ) : (
        <p class="empty">Enter a key to see its owners and its outages.</p>
      )}
    </Page>
  );
}

function Result({ read, endsNow }: { read: (reader: Reader) => Promise<Timeline>; endsNow: boolean }) {
  // A search of the history is costly, so changes do not repeat it.
  const query = useQuery(read, [], { on: [], everyMs: endsNow ? POLL_MS : undefined });
  const isKnown = useIsKnown(query);
  const { status } = useContext(SummaryContext);
  return (
    <Loaded query={query}>
      {(timeline) => (
        <Section
          title="Timeline"
          aside={
            <span role="status">
              Hash <code>{timeline.keyHash}</code> {timeline.serving && (endsNow ? "is now " : "was then ")}
              <ServingBadge serving={timeline.serving} isKnown={isKnown} />
            </span>
          }
        >
          <Strip timeline={timeline} />
          {timeline.failure && <Failure of={timeline.failure} />}
          {isAway(status) && (
            <Notice tone="warn">This node may be out of date, so the newest outages may be missing.</Notice>
          )}
          {timeline.unknown.map((text) => (
            <Notice key={text} tone="quiet">
              <Message text={sentence(text)} />
            </Notice>
          ))}
          {isKnown && !timeline.outages.length && <p>No outage is recorded in this period.</p>}
          <Events timeline={timeline} />
        </Section>
      )}
    </Loaded>
  );
}

function Failure({ of: failure }: { of: Schema<"KeyFailure"> }) {
  return (
    <Facts
      of={{
        Key: <KeyName of={failure} />,
        "Its process failed": ageOf(failure),
        "Exit code": failure.exitCode,
        "Last lines": outputOf(failure),
      }}
    />
  );
}

/** Marks the outages and changes. The rest stays neutral, because parts of the period may be unknown. */
function Strip({ timeline: { from, to, outages, changes, unwatched = [] } }: { timeline: Timeline }) {
  const [start, end] = [Date.parse(from), Date.parse(to)];
  const offset = (at = to) => 100 * Math.min(1, Math.max(0, (Date.parse(at) - start) / (end - start || 1)));
  return (
    <div>
      <div class="strip" aria-hidden="true">
        {unwatched.map(({ since, until }) => (
          <span
            key={since}
            class="unwatched"
            style={{ right: `${100 - offset(until)}%`, width: `${offset(until) - offset(since)}%` }}
          />
        ))}
        {outages.flatMap(byState).map(({ serving, until }) => (
          <span
            key={serving?.since}
            class={toneOf(serving?.state ?? "")}
            style={{ right: `${100 - offset(until)}%`, width: `${offset(until) - offset(serving?.since)}%` }}
          />
        ))}
        {changes.map(
          ({ at, revision }) =>
            Date.parse(at) >= start && <span key={revision} class="busy" style={{ right: `${100 - offset(at)}%` }} />,
        )}
      </div>
      <small class="card-head">
        <Time at={from} />
        <Time at={to} />
      </small>
    </div>
  );
}

/** Lists changes, outages and unwatched periods together, newest first. */
function Events({ timeline: { namespace, changes, outages, unwatched = [], to } }: { timeline: Timeline }) {
  const events = [
    ...changes.map((change) => ({
      at: change.at,
      tone: "busy",
      body: <Change namespace={namespace} change={change} />,
    })),
    ...outages.flatMap(byState).map((outage) => ({
      at: outage.serving?.since ?? to,
      tone: toneOf(outage.serving?.state ?? ""),
      body: <Outage outage={outage} />,
    })),
    ...unwatched.map((period) => ({ at: period.since ?? to, tone: "quiet", body: <Unwatched period={period} /> })),
  ].sort((a, b) => Date.parse(a.at) - Date.parse(b.at));
  return (
    <ul class="events">
      {events.reverse().map(({ at, tone, body }) => (
        <li key={at + tone} class={tone}>
          <Time at={at} />
          <div>{body}</div>
        </li>
      ))}
    </ul>
  );
}

function Outage({ outage: { serving, until, laterCauses } }: { outage: Interval }) {
  if (!serving) return null;
  const after = (at = "") => duration((Date.parse(at) - Date.parse(serving.since ?? "")) / 1000);
  return (
    <>
      <strong>
        {sentence(words(serving.state))} {until ? `for ${after(until)}` : "since then"}
      </strong>
      <Cause of={serving} />
      {laterCauses.map((later) => (
        <p key={later.since + later.cause}>
          After {after(later.since)}: <Cause of={later} />
        </p>
      ))}
    </>
  );
}

function Unwatched({ period: { since = "", until } }: { period: Timeline["unwatched"][number] }) {
  const start = <Clock atMs={Date.parse(since)} withSeconds />;
  if (!until)
    return <p>The leader changed or stalled after {start}. Outages since then may be missing or incomplete.</p>;
  return (
    <p>
      The leader changed or stalled between {start} and <Clock atMs={Date.parse(until)} withSeconds />. Outages in that
      time may be missing or incomplete.
    </p>
  );
}

function Change({ namespace, change }: { namespace: string; change: Timeline["changes"][number] }) {
  const { kind, detail, shard, owner, token, askedBy, plan, operation } = change;
  return (
    <>
      <strong>{sentence(words(kind))}</strong>
      <Message text={sentence(detail)} />
      <small>
        <RecordLink kind="shard" id={`${namespace}/${shard}`} /> on{" "}
        {owner ? <RecordLink kind="peer" id={owner} /> : "no peer"}
        {token && ` · token ${token.meshEpoch}.${token.shardEpoch}`}
      </small>
      {askedBy && (
        <small>
          By <bdi>{askedBy}</bdi>
          {change.reason && ":"} {reasonOf(change)} <RecordLink kind="rebalance-plan" id={plan} label="plan" />{" "}
          <RecordLink kind="operation" id={operation} label="operation" />
        </small>
      )}
    </>
  );
}
