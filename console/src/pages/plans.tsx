// The rebalancer with its plans, and the page of one plan.

import { ActionButtons } from "../actions/buttons";
import { createNamespacePlan, createPlan, planActions } from "../actions/catalog";
import type { Plan, Schema } from "../api/types";
import { type ListQuery, record, useList, useQuery } from "../state/query";
import { useIsLimited } from "../state/session";
import { count, duration, sentence, words } from "../ui/format";
import { Facts, Loaded, Notice, Page, Progress, Section } from "../ui/layout";
import { ListTable, LongTable } from "../ui/table";
import { Badge, Message, RecordLink, reasonOf, Time, toneOf } from "../ui/text";
import { History } from "./audit";
import { Explanation, Guardrails, Share } from "./load";

function stateOf({ state, paused, throttled }: Plan): string {
  if (state === "PENDING") return "PENDING_APPROVAL";
  if (state !== "EXECUTING") return state;
  return (paused && "paused") || (throttled && "throttled") || state;
}

function progressOf(plan: Plan) {
  const { done = 0, total = 0 } = plan.progress ?? {};
  return total > 0 && <Progress done={done} total={total} tone={toneOf(stateOf(plan))} />;
}

export function PlanTable({ query }: { query: ListQuery<Plan> }) {
  return (
    <ListTable
      query={query}
      rowKey={(plan) => plan.id}
      empty="There is no plan."
      columns={{
        Plan: (plan) => <RecordLink kind="rebalance-plan" id={plan.id} />,
        State: (plan) => <Badge value={stateOf(plan)} />,
        Purpose: (plan) => words(plan.purpose),
        Namespace: (plan) => plan.namespace,
        Moves: progressOf,
        Created: (plan) => <Time at={plan.createdAt} />,
        By: (plan) => plan.actor,
      }}
    />
  );
}

export function PlansPage() {
  const rebalancer = useQuery((reader) => reader.get("/meshkit/rebalancer", {}), [], { on: ["rebalancer", "config"] });
  const plans = useList((reader, limit) => reader.list("/meshkit/rebalance-plans", {}, limit), [], {
    on: ["rebalance-plan"],
    first: 20,
  });
  const isLimited = useIsLimited("rebalance.plan");
  return (
    <Page
      title="Rebalancing"
      badges={rebalancer.data && <Badge value={rebalancer.data.state} />}
      actions={<ActionButtons actions={[isLimited ? createNamespacePlan() : createPlan()]} />}
    >
      <Section title="Plans">
        <PlanTable query={plans} />
      </Section>
      <Section title="Rebalancer">
        <Loaded query={rebalancer}>{(data) => <Rebalancer rebalancer={data} />}</Loaded>
      </Section>
    </Page>
  );
}

function Rebalancer({ rebalancer }: { rebalancer: Schema<"Rebalancer"> }) {
  return (
    <>
      <Facts
        of={{
          "Mode for load": rebalancer.mode,
          "Mode for newcomers": rebalancer.newcomers,
          "Outside the target range": count(rebalancer.outsideCount, "peer"),
          "In this state since": rebalancer.since && <Time at={rebalancer.since} />,
        }}
      />
      <LongTable
        rows={rebalancer.outside}
        first={10}
        rowKey={(row) => row.peer}
        columns={{
          Peer: (row) => <RecordLink kind="peer" id={row.peer} />,
          "Of fair share": (row) => <Share percent={row.percent} />,
          Since: (row) => <Time at={row.since} />,
          Note: (row) => (row.newcomer && "new peer") || (row.due && "long enough to act"),
        }}
      />
      <Explanation />
    </>
  );
}

export function PlanPage({ id }: { id: string }) {
  const query = useQuery((reader) => reader.get("/meshkit/rebalance-plans/{id}", { id }), [id], {
    on: record("rebalance-plan", id),
  });
  const plan = query.data;
  return (
    <Page
      title="Rebalance plan"
      parent={["Rebalancing", "plans"]}
      badges={plan && <Badge value={stateOf(plan)} />}
      actions={plan && <ActionButtons actions={planActions(plan)} />}
    >
      <Loaded query={query}>
        {(plan) => (
          <>
            <Details plan={plan} />
            <Loads plan={plan} />
            <Moves plan={plan} />
          </>
        )}
      </Loaded>
      <History target={`rebalance-plan/${id}`} />
    </Page>
  );
}

function Details({ plan }: { plan: Plan }) {
  const { progress, throttled } = plan;
  return (
    <Section title="Progress">
      {progressOf(plan)}
      {throttled && (
        <Notice tone="warn">
          <Message text={sentence(throttled.detail)} />
          <Message text={sentence(throttled.hint)} />
        </Notice>
      )}
      <Facts
        of={{
          Outcome: plan.outcome && <Message text={plan.outcome} />,
          "Time left": progress?.timeLeft && duration(Number.parseFloat(progress.timeLeft)),
          Purpose: words(plan.purpose),
          Undoes: plan.rollbackOf && <RecordLink kind="rebalance-plan" id={plan.rollbackOf} />,
          Namespace: plan.namespace ? <RecordLink kind="namespace" id={plan.namespace} /> : "all",
          By: plan.actor,
          Reason: reasonOf(plan),
          "Needs approval by": words(plan.needsApproval),
          "Approved by": plan.approvedBy.join(", "),
          Created: <Time at={plan.createdAt} />,
          Expires: plan.state === "PENDING" && <Time at={plan.expiresAt} />,
          Finished: plan.finishedAt && <Time at={plan.finishedAt} />,
          Id: plan.id,
        }}
      />
    </Section>
  );
}

function Loads({ plan }: { plan: Plan }) {
  const after = new Map(plan.after.map(({ peer, percent }) => [peer, percent]));
  const rows = plan.before
    .map(({ peer, percent }) => ({ peer, before: percent, after: after.get(peer) ?? percent }))
    .sort((a, b) => Math.abs(b.after - b.before) - Math.abs(a.after - a.before));
  return (
    <Section title="Load in percent of the fair share">
      <LongTable
        rows={rows}
        first={10}
        rowKey={(row) => row.peer}
        empty="The plan records no load."
        columns={{
          Peer: (row) => <RecordLink kind="peer" id={row.peer} />,
          Before: (row) => <Share percent={row.before} />,
          Predicted: (row) => <Share percent={row.after} />,
        }}
      />
      <Guardrails guardrails={plan.notMoved} />
    </Section>
  );
}

function Moves({ plan }: { plan: Plan }) {
  return (
    <Section title="Moves">
      <LongTable
        rows={plan.moves}
        rowKey={(move) => `${move.namespace}/${move.shard}`}
        empty="The plan has no move."
        columns={{
          Shard: (move) => <RecordLink kind="shard" id={`${move.namespace}/${move.shard}`} />,
          State: (move) => <Badge value={move.state} />,
          From: (move) => <RecordLink kind="peer" id={move.from} />,
          To: (move) => <RecordLink kind="peer" id={move.to} />,
          Why: (move) => <Message text={move.detail || move.why} />,
        }}
      />
    </Section>
  );
}
