// Loads the data of a view, and loads it again when the watch reports a change that concerns it.

import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { type ApiError, asApiError, type List, Reader } from "../api/client";
import type { Change } from "../api/types";
import { connection, type Kind, type Update, updates } from "./live";

/** Under constant change, a view loads at most this often, and for at most a third of the time. */
const GAP_MS = 150;
const GAP_PER_DURATION = 3;
const RETRY_MS = 2000;
/** Behind a load balancer, a read may reach a node that is behind the watch. */
const STALE_RETRIES_MAX = 3;
/** A node that hangs causes no error for a long time, so polled data expires this long after the next poll is due. */
const OVERDUE_MS = 3000;
const FIRST_ITEMS = 50;

export interface Query<T> {
  data?: T;
  error?: ApiError;
  /** True if a poll is late, as when the node hangs or the tab was hidden. */
  isOverdue?: boolean;
}

export interface Options {
  /** The changes that make the data stale. "revision" means every command, rejected ones too. */
  on: Kind[] | ((change: Change) => boolean) | "revision";
  /** The polling interval, for data that has no watch. */
  everyMs?: number;
}

function concerns({ on }: Options, { changes }: Update): boolean {
  if (!changes || on === "revision") return true;
  return changes.some(Array.isArray(on) ? (change) => on.includes(change.kind as Kind) : on);
}

/** Runs one load at a time. Changes that arrive meanwhile cause one further load. */
class Loader<T> {
  private readonly abort = new AbortController();
  private timer?: number;
  private isLoading = false;
  private nextStart = 0;
  private loadedRevision = -1;
  private wantedRevision = 0;
  private staleRetries = 0;
  private data?: T;

  constructor(
    private readonly load: (reader: Reader) => Promise<T>,
    private readonly options: Options,
    private readonly show: (query: Query<T>) => void,
  ) {}

  /** Returns the function that stops it. */
  start(): () => void {
    const subscriptions = [
      updates.subscribe((update) => this.onUpdate(update)),
      connection.subscribe(({ state }) => state === "broken" && this.options.everyMs && this.schedule(0)),
    ];
    const onVisibility = () => this.options.everyMs && this.schedule(0);
    document.addEventListener("visibilitychange", onVisibility, { signal: this.abort.signal });
    this.run();
    return () => {
      this.abort.abort();
      clearTimeout(this.timer);
      for (const unsubscribe of subscriptions) unsubscribe();
    };
  }

  private onUpdate(update: Update): void {
    // A restore can take the revision back, so a new watch compares for equality.
    const isShown = update.changes ? this.loadedRevision >= update.revision : this.loadedRevision === update.revision;
    if (isShown || !concerns(this.options, update)) return;
    this.wantedRevision = update.revision;
    this.staleRetries = 0;
    this.schedule(0);
  }

  private schedule(delayMs: number): void {
    if (this.isLoading) return;
    clearTimeout(this.timer);
    if (this.options.everyMs && document.hidden) return;
    this.timer = window.setTimeout(() => this.run(), Math.max(delayMs, this.nextStart - performance.now()));
  }

  private async run(): Promise<void> {
    const started = performance.now();
    const reader = new Reader(this.abort.signal);
    let error: ApiError | undefined;
    this.isLoading = true;
    try {
      this.data = await this.load(reader);
      this.loadedRevision = Number.isFinite(reader.revision) ? reader.revision : 0;
    } catch (thrown) {
      error = asApiError(thrown);
      this.loadedRevision = -1;
      if (!error.isTransient) this.data = undefined;
    }
    this.isLoading = false;
    if (this.abort.signal.aborted) return;
    this.show({ data: this.data, error });
    const busyMs = error ? 0 : performance.now() - started;
    // One slow response must not delay the next poll, or the data would expire.
    const nextPollMs = busyMs + (this.options.everyMs ?? Number.POSITIVE_INFINITY);
    this.nextStart = started + Math.max(GAP_MS, Math.min(GAP_PER_DURATION * busyMs, nextPollMs));
    const isStale = this.wantedRevision > Math.max(this.loadedRevision, 0);
    if (error?.isTransient) this.schedule(RETRY_MS);
    else if (isStale && this.staleRetries++ < STALE_RETRIES_MAX) this.schedule(0);
    else if (this.options.everyMs) this.schedule(this.options.everyMs);
  }
}

/** Loads again if `inputs` change. The old data stays until the new data arrives. */
export function useQuery<T>(load: (reader: Reader) => Promise<T>, inputs: unknown[], options: Options): Query<T> {
  const [query, setQuery] = useState<Query<T>>({});
  const latest = useRef({ load, options });
  latest.current = { load, options };
  const key = JSON.stringify(inputs);
  const { everyMs } = options;
  useLayoutEffect(() => {
    if (!everyMs || query.isOverdue) return;
    const timer = setTimeout(() => setQuery({ ...query, isOverdue: true }), everyMs + OVERDUE_MS);
    return () => clearTimeout(timer);
  }, [query, everyMs]);
  useLayoutEffect(() => new Loader(latest.current.load, latest.current.options, setQuery).start(), [key]);
  return query;
}

export interface ListQuery<T> extends Query<List<T>> {
  showMore: () => void;
}

/** A list that grows on request. A cursor pins a revision, so a live list is always read from its start. */
export function useList<T>(
  load: (reader: Reader, limit: number) => Promise<List<T>>,
  inputs: unknown[],
  options: Options & { first?: number },
): ListQuery<T> {
  const key = JSON.stringify(inputs);
  const [grown, setGrown] = useState<{ key: string; limit: number }>();
  const limit = grown?.key === key ? grown.limit : (options.first ?? FIRST_ITEMS);
  const query = useQuery((reader) => load(reader, limit), [key, limit], options);
  return { ...query, showMore: () => setGrown({ key, limit: limit * 2 }) };
}

/** Matches the changes of one record. */
export function record(kind: Kind, id: string): (change: Change) => boolean {
  return (change) => change.kind === kind && change.id === id;
}
