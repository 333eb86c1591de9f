// Shows how records change, field by field.

import type { Change, Schema } from "../api/types";
import { count } from "./format";
import { Notice } from "./layout";
import { describeWidth, shortRange } from "./range";
import { Time } from "./text";

const RECORDS_MAX = 10;
/** Fields that change with every write. */
const BOOKKEEPING = /(^|\.)(etag|version|(created|changed)(Revision|At))$/;

export interface Effect {
  record: string;
  /** Set instead of the differences if the record is created or removed. */
  summary?: string;
  differences: { field: string; before: string; after: string }[];
}

function flatten(value: unknown, path: string, fields: Map<string, string>): Map<string, string> {
  const isScalarList = Array.isArray(value) && value.every((item) => typeof item !== "object");
  if (isScalarList) return fields.set(path, value.join(", "));
  if (typeof value !== "object" || value === null) return fields.set(path, String(value));
  for (const [name, member] of Object.entries(value)) flatten(member, path ? `${path}.${name}` : name, fields);
  return fields;
}

function fieldsOf(record: NonNullable<Change["after"]>): Map<string, string> {
  if (record.config) return new Map(record.config.items.map(({ name, text }) => [name, text]));
  return flatten(Object.values(record)[0] ?? {}, "", new Map());
}

function effectOf({ kind, id, before, after }: Change): Effect {
  const record = `${kind}/${id}`;
  if (!before || !after) {
    const range = (after ?? before)?.shard?.range;
    const hashes = range ? `: ${shortRange(range)}, ${describeWidth(range)}` : "";
    return { record, summary: `${after ? "created" : "removed"}${hashes}`, differences: [] };
  }
  const [old, now] = [fieldsOf(before), fieldsOf(after)];
  const differences = [...new Set([...old.keys(), ...now.keys()])]
    .map((field) => ({ field, before: old.get(field) ?? "", after: now.get(field) ?? "" }))
    .filter((difference) => difference.before !== difference.after && !BOOKKEEPING.test(difference.field));
  return { record, differences };
}

export function Changes({ changes }: { changes: Change[] }) {
  return <Effects effects={changes.filter(({ before, after }) => before || after).map(effectOf)} />;
}

export function Effects({ effects }: { effects: Effect[] }) {
  const visible = effects.filter(({ summary, differences }) => summary || differences.length);
  return (
    <ul class="effects">
      {visible.slice(0, RECORDS_MAX).map(({ record, summary, differences }) => (
        <li key={record}>
          <bdi class="record">{record}</bdi> {summary}
          {differences.map((difference) => (
            <Difference key={difference.field} {...difference} />
          ))}
        </li>
      ))}
      {visible.length > RECORDS_MAX && <li>and {count(visible.length - RECORDS_MAX, "more record")}</li>}
    </ul>
  );
}

export function Difference({ field, before, after }: Effect["differences"][number]) {
  return (
    <div class="difference">
      <bdi>{field}</bdi>:{" "}
      {before && (
        <del>
          <bdi>{before}</bdi>
        </del>
      )}
      {before && " → "}
      <ins>
        <bdi>{after || "none"}</bdi>
      </ins>
    </div>
  );
}

export function HistoryLoss({ loss }: { loss?: Schema<"HistoryLoss"> }) {
  if (!loss) return null;
  return (
    <Notice tone="bad">
      <strong>This permanently deletes {count(loss.revisions, "revision")} of history and audit.</strong>
      <span>
        They date from <Time at={loss.firstAt} /> to <Time at={loss.lastAt} />.
      </span>
    </Notice>
  );
}
