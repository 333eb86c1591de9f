// The load of peers, and the rules that keep shards from moving.

import type { Schema } from "../api/types";
import { useQuery } from "../state/query";
import { number, sentence } from "../ui/format";
import { Bar, Disclosure, Loaded } from "../ui/layout";
import { LongTable } from "../ui/table";
import { Message, RecordLink, Time } from "../ui/text";

/** A full bar is twice the fair share. */
const FULL_PERCENT = 200;
/** From this percentage of its fair share, a peer is marked as overloaded. */
export const OVERLOADED_PERCENT = 150;

export function ShareBar({ percent }: { percent: number }) {
  const tone = percent >= OVERLOADED_PERCENT ? "bad" : "quiet";
  return <Bar parts={[[tone, Math.min(percent, FULL_PERCENT)]]} total={FULL_PERCENT} />;
}

export function Share({ percent }: { percent: number }) {
  return (
    <span class="progress">
      <ShareBar percent={percent} />
      {percent} %
    </span>
  );
}

export function Guardrails({ guardrails }: { guardrails: Schema<"Guardrail">[] }) {
  return (
    <LongTable
      rows={guardrails}
      first={5}
      rowKey={({ rule, peer, namespace }) => `${rule} ${peer} ${namespace}`}
      columns={{
        Rule: ({ rule }) => <code>{rule}</code>,
        Cause: ({ detail }) => <Message text={detail} />,
        Remedy: ({ hint }) => hint && <Message text={hint} />,
        Until: ({ retryAt }) => retryAt && <Time at={retryAt} />,
      }}
    />
  );
}

/** The leader plans to answer this, so it is read only on request. */
export function Explanation({ peer }: { peer?: string }) {
  return (
    <Disclosure label="Current load, and why shards move or stay">
      <ExplanationBody peer={peer} />
    </Disclosure>
  );
}

function ExplanationBody({ peer }: { peer?: string }) {
  const query = useQuery((reader) => reader.getFromLeader("/meshkit/rebalancer:explain", { peer }), [peer], {
    on: ["rebalancer"],
  });
  return (
    <Loaded query={query}>
      {({ summary, peers, guardrails }) => (
        <>
          <p>
            <Message text={sentence(summary)} />
          </p>
          <LongTable
            rows={peers}
            first={10}
            rowKey={(row) => row.peer}
            columns={{
              Peer: (row) => <RecordLink kind="peer" id={row.peer} />,
              "Of fair share": (row) => <Share percent={row.percent} />,
              Load: (row) => row.unit === "load" && number(row.load),
              Shards: (row) => number(row.shards),
            }}
          />
          <Guardrails guardrails={guardrails} />
        </>
      )}
    </Loaded>
  );
}
