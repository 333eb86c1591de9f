// A grid of coloured squares.

import type { ComponentChildren } from "preact";
import { useMemo } from "preact/hooks";

/** Returns one path per class. Thousands of squares are slow to paint, so healthy ones are runs that a grid cuts apart. */
function pathsOf(classes: string[], columns: number, rows: number): [string, string][] {
  const healthy = new Map<string, string>();
  const exceptions = new Map<string, string>();
  let length = 1;
  classes.forEach((name, index) => {
    const paths = name.startsWith("good") ? healthy : exceptions;
    const end = (index % columns) + 1;
    if (paths === healthy && end < columns && classes[index + 1] === name) {
      length++;
      return;
    }
    const run = `M${end - length} ${Math.floor(index / columns)}h${length - 0.2}v.8H${end - length}z`;
    paths.set(name, (paths.get(name) ?? "") + run);
    length = 1;
  });
  const grid = Array.from({ length: columns }, (_, column) => `M${column + 0.8} 0h.2V${rows}h-.2z`).join("");
  return [...healthy, ["grid", grid], ...exceptions];
}

interface Props {
  classes: string[];
  columns: number;
  rows: number;
  children?: ComponentChildren;
}

/** Draws one square per entry of `classes`, and the children over them. */
export function Squares({ classes, columns, rows, children }: Props) {
  const paths = useMemo(() => pathsOf(classes, columns, rows), [classes, columns, rows]);
  return (
    <svg class="squares" viewBox={`0 0 ${columns} ${rows}`} aria-hidden="true">
      {paths.map(([name, path]) => (
        <path key={name} class={name} d={path} />
      ))}
      {children}
    </svg>
  );
}
