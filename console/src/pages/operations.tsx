// The list of operations, and the page of one.

import { ActionButtons } from "../actions/buttons";
import { operationActions } from "../actions/catalog";
import type { Operation } from "../api/types";
import { type ListQuery, record, useList, useQuery } from "../state/query";
import { useParam } from "../state/router";
import { EnumFilter } from "../ui/fields";
import { sentence, words } from "../ui/format";
import { Facts, Loaded, Page, Progress, Section } from "../ui/layout";
import { Steps } from "../ui/steps";
import { ListTable, LongTable } from "../ui/table";
import { Badge, Message, RecordLink, reasonOf, Target, Time, toneOf } from "../ui/text";

function progressOf({ done, total, state }: Operation) {
  return total > 0 && <Progress done={done} total={total} tone={toneOf(state)} />;
}

export function OperationTable({ query }: { query: ListQuery<Operation> }) {
  return (
    <ListTable
      query={query}
      rowKey={(operation) => operation.id}
      empty="No operation matches."
      columns={{
        Operation: ({ id, kind }) => <RecordLink kind="operation" id={id} label={sentence(words(kind))} />,
        State: (operation) => <Badge value={operation.state} />,
        Target: (operation) => <Target name={operation.target} />,
        Progress: progressOf,
        Started: (operation) => <Time at={operation.createdAt} />,
        By: (operation) => operation.actor,
        Detail: ({ detail }) => detail && <Message text={detail} />,
      }}
    />
  );
}

export function OperationsPage() {
  const [state, setState] = useParam<Operation["state"]>("state");
  const query = useList((reader, limit) => reader.list("/meshkit/operations", { state }, limit), [state], {
    on: ["operation"],
  });
  return (
    <Page title="Operations">
      <div class="card">
        <div class="filters">
          <EnumFilter
            label="State"
            value={state}
            onChange={setState}
            values={["RUNNING", "SUCCEEDED", "CANCELLED", "FAILED"]}
          />
        </div>
        <OperationTable query={query} />
      </div>
    </Page>
  );
}

export function OperationProgress({ operation }: { operation: Operation }) {
  return (
    <>
      {progressOf(operation)}
      {operation.detail && (
        <p>
          <Message text={sentence(operation.detail)} />
        </p>
      )}
      <Steps steps={operation.steps} />
    </>
  );
}

export function OperationPage({ id }: { id: string }) {
  const query = useQuery((reader) => reader.get("/meshkit/operations/{id}", { id }), [id], {
    on: record("operation", id),
  });
  const operation = query.data;
  return (
    <Page
      title={operation ? sentence(words(operation.kind)) : "Operation"}
      parent={["Operations", "operations"]}
      badges={operation && <Badge value={operation.state} />}
      actions={operation && <ActionButtons actions={operationActions(operation)} />}
    >
      <Loaded query={query}>{(operation) => <Body operation={operation} />}</Loaded>
    </Page>
  );
}

function Body({ operation }: { operation: Operation }) {
  return (
    <>
      <Section title="Progress">
        <OperationProgress operation={operation} />
        <LongTable
          rows={operation.items}
          rowKey={(item) => item.peer}
          columns={{
            Peer: (item) => <RecordLink kind="peer" id={item.peer} />,
            State: (item) => <Badge value={item.state} />,
            Drain: (item) => item.operation && <RecordLink kind="operation" id={item.operation} />,
          }}
        />
      </Section>
      <Section title="Details">
        <Facts
          of={{
            Target: <Target name={operation.target} />,
            By: operation.actor,
            Reason: reasonOf(operation),
            Forced: operation.forced && "yes",
            "Part of": operation.parent && <RecordLink kind="operation" id={operation.parent} />,
            Started: <Time at={operation.createdAt} />,
            "Waiting since": operation.waitingSince && <Time at={operation.waitingSince} />,
            Deadline: operation.deadline && <Time at={operation.deadline} />,
            Finished: operation.finishedAt && <Time at={operation.finishedAt} />,
            Id: operation.id,
          }}
        />
      </Section>
    </>
  );
}
