// A card with one large figure, and the parts that it consists of.

import type { ComponentChildren } from "preact";
import { number, sum } from "./format";
import { Bar } from "./layout";
import type { Tone } from "./text";

export type Part = [tone: Tone, size: number, label: string, link?: string];

export function Figure(props: { title: string; value: ComponentChildren; children: ComponentChildren }) {
  return (
    <section class="card figure" aria-label={props.title}>
      <h2>{props.title}</h2>
      <strong>{props.value}</strong>
      {props.children}
    </section>
  );
}

export function Legend({ parts }: { parts: Part[] }) {
  const shown = parts.filter(([, size]) => size > 0);
  return (
    <ul class="legend">
      {shown.map(([tone, size, label, link]) => (
        <li key={label} class={tone}>
          {link ? <a href={link}>{`${number(size)} ${label}`}</a> : `${number(size)} ${label}`}
        </li>
      ))}
    </ul>
  );
}

export function Breakdown({ title, value, parts }: { title: string; value?: ComponentChildren; parts: Part[] }) {
  const total = sum(parts.map(([, size]) => size));
  return (
    <Figure title={title} value={value ?? number(total)}>
      <Bar parts={parts.map(([tone, size]) => [tone, size])} total={total} />
      <Legend parts={parts} />
    </Figure>
  );
}
