// The building blocks of pages.

import type { ComponentChildren } from "preact";
import { useEffect, useRef, useState } from "preact/hooks";
import type { Problem } from "../api/types";
import type { Query } from "../state/query";
import { href } from "../state/router";
import { number, sentence } from "./format";
import { Message, type Tone } from "./text";

interface PageProps {
  title: string;
  /** The list that the page belongs to: its label and path. */
  parent?: [string, ...string[]];
  badges?: ComponentChildren;
  actions?: ComponentChildren;
  children: ComponentChildren;
}

export function Page({ title, parent, badges, actions, children }: PageProps) {
  const heading = useRef<HTMLHeadingElement>(null);
  useEffect(() => {
    document.title = `${title} · MeshKit`;
    // Screen readers announce the new page, and the Tab key continues from here.
    heading.current?.focus({ preventScroll: true });
  }, [title]);
  return (
    <>
      <div class="page-head">
        <div>
          {parent && (
            <a class="parent" href={href(parent.slice(1))}>
              <span aria-hidden="true">‹ </span>
              {parent[0]}
            </a>
          )}
          <div class="page-title">
            <h1 ref={heading} tabIndex={-1}>
              {title}
            </h1>
            {badges}
          </div>
        </div>
        {actions}
      </div>
      {children}
    </>
  );
}

export function Section(props: { title: string; aside?: ComponentChildren; children: ComponentChildren }) {
  return (
    <section class="card" aria-label={props.title}>
      <div class="card-head">
        <h2>{props.title}</h2>
        {props.aside}
      </div>
      {props.children}
    </section>
  );
}

export function isBlank(value: ComponentChildren): boolean {
  return value === "" || value === false || value === undefined || value === null;
}

/** A list of names and values. Empty values are left out. */
export function Facts({ of }: { of: Record<string, ComponentChildren> }) {
  const facts = Object.entries(of).filter(([, value]) => !isBlank(value));
  return (
    <dl class="facts">
      {facts.map(([name, value]) => (
        <div key={name} data-label={name}>
          <dt>{name}</dt>
          <dd>{value}</dd>
        </div>
      ))}
    </dl>
  );
}

export function Notice(props: { tone: Tone; role?: "alert" | "status"; children: ComponentChildren }) {
  return (
    <div class={`notice ${props.tone}`} role={props.role}>
      {props.children}
    </div>
  );
}

export function ProblemNotice({ problem }: { problem: Problem }) {
  return (
    <Notice tone="bad" role="alert">
      <strong>
        <Message text={problem.code === "no_response" ? problem.detail : sentence(problem.detail)} />
      </strong>
      {problem.hint && <Message text={sentence(problem.hint)} />}
      <small>
        {problem.code}
        {problem.requestId && ` · request ${problem.requestId}`}
      </small>
    </Notice>
  );
}

/** Shows the data of a query, and its error. If the node does not respond, the frame says so once for all. */
export function Loaded<T>({ query, children }: { query: Query<T>; children: (data: T) => ComponentChildren }) {
  const { data, error } = query;
  return (
    <>
      {error && (data === undefined || error.status !== 0) && <ProblemNotice problem={error.problem} />}
      {data !== undefined && children(data)}
      {data === undefined && !error && <p class="empty loading">Loading…</p>}
    </>
  );
}

/** A bar whose parts have the given sizes. Text beside it has to give the same figures. */
export function Bar({ parts, total }: { parts: [Tone, number][]; total: number }) {
  const shown = parts.filter(([, size]) => size > 0);
  return (
    <span class="bar" aria-hidden="true">
      {shown.map(([tone, size], index) => (
        <span key={index} class={tone} style={{ width: `${(100 * size) / total}%` }} />
      ))}
    </span>
  );
}

export function Progress({ done, total, tone }: { done: number; total: number; tone: Tone }) {
  return (
    <span class="progress">
      <Bar parts={[[tone, done]]} total={total} />
      {number(done)} of {number(total)}
    </span>
  );
}

/** Renders its content only while it is open, so that closed content loads nothing. */
export function Disclosure({ label, children }: { label: string; children: ComponentChildren }) {
  const [isOpen, setOpen] = useState(false);
  return (
    <details onToggle={(event) => setOpen(event.currentTarget.open)}>
      <summary>{label}</summary>
      {isOpen && children}
    </details>
  );
}
