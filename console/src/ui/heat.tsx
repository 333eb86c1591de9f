// The colour scale of load, and the cursor of the maps that use it.

import { useState } from "preact/hooks";

/** The multiples of the mean at which the next colour begins. An even load has the second colour everywhere. */
const BOUNDS = [0.5, 1.5, 3, 6, 12, 24];

/** Returns the class that colours a load. The scale differs in lightness, so it does not depend on seeing hues. */
export function heatClass(load: number | undefined, mean: number): string {
  return load ? `heat-${1 + BOUNDS.filter((bound) => load >= bound * mean).length}` : "heat-0";
}

export function timesMean(load: number, mean: number): string {
  return `${mean ? Number((load / mean).toFixed(1)) : 0} × the mean`;
}

export function HeatScale() {
  return (
    <div class="scale" role="img" aria-label="Colours by load, from none to over 24 times the mean">
      <span class="heat-0">none</span>
      {[0, ...BOUNDS].map((bound, index) => (
        <span key={bound} class={`heat-${index + 1}`}>
          {bound}
        </span>
      ))}
      <small>× the mean</small>
    </div>
  );
}

export interface Cell {
  column: number;
  row: number;
}

const STEPS: Record<string, [number, number]> = {
  ArrowLeft: [-1, 0],
  ArrowRight: [1, 0],
  ArrowUp: [0, -1],
  ArrowDown: [0, 1],
  PageUp: [0, -10],
  PageDown: [0, 10],
  Home: [Number.NEGATIVE_INFINITY, 0],
  End: [Number.POSITIVE_INFINITY, 0],
};

interface Grid {
  label: string;
  columns: number;
  rows: number;
  /** The cell that the arrow keys start from. */
  current: Cell;
}

/** The ways to choose a cell. A cell under the mouse is chosen only until the mouse leaves. */
type Input = "hover" | "click" | "touch" | "key";

/** Keeps what a map's cursor is on. `undefined` ends a hover, or clears the choice. */
export function useCursor<T>(): [T | undefined, (value: T | undefined, input: Input) => void] {
  const [hovered, setHovered] = useState<T>();
  const [chosen, setChosen] = useState<T>();
  const move = (value: T | undefined, input: Input) => {
    setHovered(input === "hover" ? value : undefined);
    if (input !== "hover") setChosen(value);
  };
  return [hovered ?? chosen, move];
}

/** Returns the attributes of an element whose cells can be chosen by mouse, touch and keyboard. */
export function gridControls(grid: Grid, onMove: (cell: Cell | undefined, input: Input) => void) {
  const within = (column: number, row: number): Cell => ({
    column: Math.min(Math.max(Math.floor(column), 0), grid.columns - 1),
    row: Math.min(Math.max(Math.floor(row), 0), grid.rows - 1),
  });
  const cellAt = ({ currentTarget, clientX, clientY }: PointerEvent) => {
    const { left, top, width, height } = (currentTarget as Element).getBoundingClientRect();
    return within(((clientX - left) * grid.columns) / width, ((clientY - top) * grid.rows) / height);
  };
  return {
    role: "application" as const,
    tabIndex: 0,
    "aria-label": `${grid.label}. The arrow keys move the cursor.`,
    onPointerMove: (event: PointerEvent) => event.pointerType === "mouse" && onMove(cellAt(event), "hover"),
    onPointerLeave: () => onMove(undefined, "hover"),
    onPointerUp: (event: PointerEvent) => onMove(cellAt(event), event.pointerType === "touch" ? "touch" : "click"),
    onKeyDown: (event: KeyboardEvent) => {
      if (event.key === "Escape") onMove(undefined, "key");
      const step = STEPS[event.key];
      if (!step || event.altKey || event.ctrlKey || event.metaKey) return;
      event.preventDefault();
      onMove(within(grid.current.column + step[0], grid.current.row + step[1]), "key");
    },
  };
}
