// Tables. At phone width, each row becomes a card.

import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import type { ListQuery } from "../state/query";
import { number } from "./format";
import { isBlank, Loaded } from "./layout";

const FIRST_ROWS = 50;

interface Props<T> {
  /** The cells by column name. The first names the row. A column without any content is left out. */
  columns: Record<string, (row: T) => ComponentChildren>;
  rowKey: (row: T) => string | number;
  empty?: string;
}

export function Table<T>({ rows, columns, rowKey, empty }: Props<T> & { rows: T[] }) {
  if (!rows.length) return empty ? <p class="empty">{empty}</p> : null;
  const filled = Object.entries(columns)
    .map(([name, cell]) => ({ name, cells: rows.map(cell) }))
    .filter(({ cells }) => !cells.every(isBlank));
  return (
    <table>
      <thead>
        <tr>
          {filled.map(({ name }) => (
            <th key={name} scope="col">
              {name}
            </th>
          ))}
        </tr>
      </thead>
      <tbody>
        {rows.map((row, index) => (
          <tr key={rowKey(row)}>
            {filled.map(({ name, cells }) => (
              <td key={name} data-label={name}>
                {cells[index]}
              </td>
            ))}
          </tr>
        ))}
      </tbody>
    </table>
  );
}

export function More({ text, onClick }: { text: string; onClick: () => void }) {
  return (
    <p class="more">
      <span>{text}</span>
      <button type="button" onClick={onClick}>
        Show more
      </button>
    </p>
  );
}

/** A table of a list that the server pages. */
export function ListTable<T>({ query, empty, ...table }: Props<T> & { query: ListQuery<T> }) {
  return (
    <Loaded query={query}>
      {({ items, hasMore }) => (
        <>
          <Table {...table} rows={items} empty={hasMore ? "Nothing found so far." : empty} />
          {hasMore && <More text={`First ${number(items.length)}`} onClick={query.showMore} />}
        </>
      )}
    </Loaded>
  );
}

/** A table of a list that is loaded whole, and may be too long to render at once. */
export function LongTable<T>({ rows, first = FIRST_ROWS, ...table }: Props<T> & { rows: T[]; first?: number }) {
  const [limit, setLimit] = useState(first);
  return (
    <>
      <Table {...table} rows={rows.slice(0, limit)} />
      {rows.length > limit && (
        <More text={`${number(limit)} of ${number(rows.length)}`} onClick={() => setLimit(limit * 2)} />
      )}
    </>
  );
}
