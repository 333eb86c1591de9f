// The tab's one watch. It tells the views which records changed. A hidden tab closes it.

import type { Change, Problem, Schema } from "../api/types";
import { Store } from "./store";

const KINDS = [
  "peer",
  "operation",
  "cluster",
  "config",
  "approval",
  "namespace",
  "shard",
  "rebalance-plan",
  "rebalancer",
] as const;
export type Kind = (typeof KINDS)[number];

const PROGRESS_S = 2;
/** A stream that is silent for this long is broken, even if the browser has not noticed. */
const SILENCE_MS = 3 * PROGRESS_S * 1000;
const RECONNECT_MS = 1000;
export const POLL_MS = 5000;
/** After these errors, the resume token is of no use. */
const LOST_POSITION = ["compacted", "diverged", "future", "token_mismatch"];

export type Connection = { state: "connecting" | "live" | "polling" } | { state: "broken"; since: string; why: string };

export interface Update {
  revision: number;
  /** Undefined if anything may have changed. Empty if the revision changed no watched record. */
  changes?: Change[];
}

export const connection = new Store<Connection>({ state: "connecting" });
export const updates = new Store<Update>({ revision: 0 });

/** Opens the watch, and reopens it after every break. Returns the function that stops it. */
function watch(): () => void {
  let source: EventSource | undefined;
  let timer: number | undefined;
  let token = "";
  let heardAt = new Date();

  const stop = () => {
    clearTimeout(timer);
    source?.close();
  };
  const broke = (why: string) => {
    stop();
    const isReported = connection.value.state === "broken" && connection.value.why === why;
    if (!isReported) connection.set({ state: "broken", since: heardAt.toISOString(), why });
    timer = window.setTimeout(open, RECONNECT_MS);
  };
  const expectMessage = () => {
    clearTimeout(timer);
    timer = window.setTimeout(() => broke(`${location.host} does not respond`), SILENCE_MS);
  };
  const onMessage = (event: MessageEvent<string>) => {
    const { begun, unit, revision, token: next } = JSON.parse(event.data) as Schema<"WatchMessage">;
    heardAt = new Date();
    expectMessage();
    if (begun) connection.set({ state: "live" });
    if (begun && !token) updates.set({ revision });
    else if (unit || revision > updates.value.revision) updates.set({ revision, changes: unit?.changes ?? [] });
    token = next || token;
  };
  const onError = (event: Event) => {
    if (event instanceof MessageEvent) {
      const problem: Problem = JSON.parse(event.data);
      if (LOST_POSITION.includes(problem.code)) token = "";
      broke(problem.detail);
    } else if (source?.readyState === EventSource.CLOSED) {
      // EventSource hides the reason for a refusal, which may be the token.
      token = "";
      broke(`${location.host} refuses the watch`);
    } else {
      broke(`${location.host} does not respond`);
    }
  };
  const open = () => {
    const query = new URLSearchParams(KINDS.map((kind) => ["kinds", kind]));
    query.set("progressInterval", `${PROGRESS_S}s`);
    if (token) query.set("token", token);
    source = new EventSource(`/meshkit/watch?${query}`);
    for (const name of ["begun", "unit", "progress"]) source.addEventListener(name, onMessage);
    source.addEventListener("error", onError);
    expectMessage();
  };

  connection.set({ state: "connecting" });
  open();
  return stop;
}

/** Without a watch, the revision of the polled status tells if anything has changed. */
export function reportPoll(revision: number): void {
  if (connection.value.state === "polling" && revision !== updates.value.revision) updates.set({ revision });
}

/** Follows the mesh while the tab is visible. Returns the function that stops it. */
export function follow(mayWatch: boolean): () => void {
  if (!mayWatch) {
    connection.set({ state: "polling" });
    return () => {};
  }
  let stop = () => {};
  const onVisibility = () => {
    stop();
    if (!document.hidden) stop = watch();
  };
  onVisibility();
  document.addEventListener("visibilitychange", onVisibility);
  return () => {
    stop();
    document.removeEventListener("visibilitychange", onVisibility);
  };
}
