// Requests that wait for a second person, and the page of one.

import { ActionButtons } from "../actions/buttons";
import { approvalActions } from "../actions/catalog";
import type { Approval } from "../api/types";
import { type ListQuery, useList, useQuery } from "../state/query";
import { type Effect, Effects, HistoryLoss } from "../ui/changes";
import { sentence, words } from "../ui/format";
import { Facts, Loaded, Notice, Page, Section } from "../ui/layout";
import { ListTable, Table } from "../ui/table";
import { Badge, Message, RecordLink, reasonOf, Target, Time } from "../ui/text";
import { PlanTable } from "./plans";

function ApprovalTable({ query, empty }: { query: ListQuery<Approval>; empty: string }) {
  return (
    <ListTable
      query={query}
      rowKey={(approval) => approval.id}
      empty={empty}
      columns={{
        Request: ({ id, action, target }) => <RecordLink kind="approval" id={id} label={`${action} ${target}`} />,
        Status: (approval) => <Badge value={approval.status} />,
        By: (approval) => approval.requester,
        Approvals: ({ agreed, needed }) => `${agreed} of ${needed}`,
        Requested: (approval) => <Time at={approval.createdAt} />,
        Reason: reasonOf,
      }}
    />
  );
}

export function ApprovalsPage() {
  const plans = useList((reader, limit) => reader.list("/meshkit/rebalance-plans", { state: "PENDING" }, limit), [], {
    on: ["rebalance-plan"],
  });
  const pending = useList(
    (reader, limit) => reader.list("/meshkit/approvals", { status: "PENDING_APPROVAL" }, limit),
    [],
    { on: ["approval"] },
  );
  const decided = useList(
    async (reader, limit) => {
      const all = await reader.list("/meshkit/approvals", {}, limit);
      return { ...all, items: all.items.filter(({ status }) => status !== "PENDING_APPROVAL") };
    },
    [],
    { on: ["approval"], first: 20 },
  );
  return (
    <Page title="Approvals">
      <Section title="Pending requests">
        <ApprovalTable query={pending} empty="No request waits for a decision." />
      </Section>
      {Boolean(plans.data?.items.length) && (
        <Section title="Pending plans">
          <PlanTable query={plans} />
        </Section>
      )}
      <Section title="Ended requests">
        <ApprovalTable query={decided} empty="No request has ended yet." />
      </Section>
    </Page>
  );
}

export function ApprovalPage({ id }: { id: string }) {
  // A change of any record that the request depends on can make it stale.
  const query = useQuery((reader) => reader.get("/meshkit/approvals/{id}", { id }), [id], { on: "revision" });
  const approval = query.data;
  return (
    <Page
      title={approval ? `${approval.action} ${approval.target}` : "Request"}
      parent={["Approvals", "approvals"]}
      badges={approval && <Badge value={approval.status} />}
      actions={approval && <ActionButtons actions={approvalActions(approval)} />}
    >
      <Loaded query={query}>{(approval) => <Body approval={approval} />}</Loaded>
    </Page>
  );
}

function effectOf({ record, differences }: Approval["effects"][number]): Effect {
  const isNew = record.endsWith("/(new)");
  return {
    record,
    summary: isNew ? "created" : undefined,
    differences: differences
      .filter(({ after }) => !isNew || !["0", "false", "(new)"].includes(after))
      .map((it) => ({ field: it.field, before: it.beforeText || it.before, after: it.afterText || it.after })),
  };
}

function Body({ approval }: { approval: Approval }) {
  const effects = approval.effects.map(effectOf);
  return (
    <>
      {approval.staleBecause && (
        <Notice tone="bad">
          <strong>This request can no longer be approved.</strong>
          <Message text={sentence(approval.staleBecause)} />
        </Notice>
      )}
      <HistoryLoss loss={approval.historyLoss} />
      <Section title="Request">
        <Facts
          of={{
            Target: <Target name={approval.target} />,
            By: approval.requester,
            Reason: reasonOf(approval),
            Approvals: `${approval.agreed} of ${approval.needed} (${words(approval.approvers)})`,
            Outcome: approval.detail && <Message text={approval.detail} />,
            Requested: <Time at={approval.createdAt} />,
            Expires: approval.status === "PENDING_APPROVAL" && <Time at={approval.expiresAt} />,
            Id: approval.id,
          }}
        />
      </Section>
      {effects.length > 0 && (
        <Section title="Effects">
          <Effects effects={effects} />
        </Section>
      )}
      <Section title="Decisions">
        <Table
          rows={approval.decisions}
          rowKey={(decision) => decision.revision}
          empty="There is no decision yet."
          columns={{
            By: (decision) => decision.actor,
            Decision: (decision) => <Badge value={decision.agrees ? "approved" : "rejected"} />,
            Time: (decision) => <Time at={decision.decidedAt} />,
            Reason: (decision) => decision.reason,
          }}
        />
      </Section>
    </>
  );
}
