// The audit trail with search, and the history of one record.

import { useState } from "preact/hooks";
import type { Change, Params, Schema } from "../api/types";
import { type Options, useList } from "../state/query";
import { href, useParam } from "../state/router";
import { useMissingScope } from "../state/session";
import { Changes } from "../ui/changes";
import { EnumFilter, FilterField, TimeFilter } from "../ui/fields";
import { Disclosure, Facts, Page, Section } from "../ui/layout";
import { ListTable } from "../ui/table";
import { Badge, Message, RecordLink, reasonOf, Target, Time } from "../ui/text";

type AuditRecord = Schema<"AuditRecord">;

interface TableProps extends Options {
  filter: Params<"/meshkit/audit">;
  first: number;
}

function Trail(props: TableProps) {
  const scope = useMissingScope("audit.list");
  return scope ? <p class="empty">The audit trail needs the scope {scope}.</p> : <TrailTable {...props} />;
}

function TrailTable({ filter, first, on }: TableProps) {
  const query = useList(
    (reader, limit) => reader.list("/meshkit/audit", { ...filter, descending: true }, limit),
    [filter],
    { on, first },
  );
  return (
    <ListTable
      query={query}
      rowKey={(entry) => entry.revision}
      empty="No command in the kept trail matches."
      columns={{
        Action: (entry) => entry.action,
        Outcome: (entry) => <Badge value={entry.outcome} />,
        Target: ({ target }) => target && target !== filter.target && <Target name={target} />,
        Time: (entry) => <Time at={entry.proposedAt} />,
        By: (entry) => entry.actor,
        Reason: reasonOf,
        Details: (entry) => (
          <Disclosure label={`Revision ${entry.revision}`}>
            <Entry entry={entry} />
          </Disclosure>
        ),
      }}
    />
  );
}

function Entry({ entry }: { entry: AuditRecord }) {
  return (
    <>
      <Changes changes={entry.changes} />
      <Facts
        of={{
          Detail: entry.detail && <Message text={entry.detail} />,
          Code: entry.code,
          Approval: entry.approval && <RecordLink kind="approval" id={entry.approval} />,
          "Requested by": entry.requester,
          "Request id": entry.requestId,
          Node: entry.node,
          UTC: entry.proposedAt,
        }}
      />
    </>
  );
}

export function History({ target }: { target: string }) {
  // A search of the trail is costly, so it is not repeated for changes of other records.
  const on = ({ kind, id, after }: Change) => `${kind}/${id}` === target || after?.approval?.target === target;
  return (
    <Section title="History" aside={<a href={href(["audit"], { target })}>Open in audit</a>}>
      <Trail filter={{ target }} first={10} on={on} />
    </Section>
  );
}

export function AuditPage() {
  const [target, setTarget] = useParam("target");
  const [actor, setActor] = useParam("actor");
  const [action, setAction] = useParam("action");
  const [ticket, setTicket] = useParam("ticket");
  const [outcome, setOutcome] = useParam<AuditRecord["outcome"]>("outcome");
  const [[from], [to]] = [useParam("from"), useParam("to")];
  const [startsOpen] = useState(Boolean(ticket || from || to));
  return (
    <Page title="Audit">
      <div class="card">
        <div class="filters even">
          <FilterField label="Target" placeholder="web-1" value={target} onChange={setTarget} />
          <FilterField label="Actor" placeholder="full subject" value={actor} onChange={setActor} />
          <FilterField label="Action" placeholder="peers.drain" value={action} onChange={setAction} />
          <EnumFilter
            label="Outcome"
            value={outcome}
            onChange={setOutcome}
            values={["APPLIED", "REJECTED", "STAGED", "REPLAYED"]}
          />
        </div>
        <details open={startsOpen}>
          <summary>Ticket and time</summary>
          <div class="filters even">
            <FilterField label="Ticket" value={ticket} onChange={setTicket} />
            <TimeFilter label="From" name="from" />
            <TimeFilter label="Before" name="to" />
          </div>
        </details>
        <Trail filter={{ target, actor, action, ticket, outcome, from, to }} first={25} on="revision" />
      </div>
    </Page>
  );
}
