// The state of the mesh that the frame and the overview share.

import { createContext } from "preact";
import { useContext, useEffect } from "preact/hooks";
import type { List } from "../api/client";
import type { Approval, Plan, Status } from "../api/types";
import { POLL_MS, reportPoll } from "./live";
import { type Query, useQuery } from "./query";

const PENDING_MAX = 100;

export interface Summary {
  status: Query<Status>;
  approvals: Query<List<Approval>>;
  plans: Query<List<Plan>>;
}

export const SummaryContext = createContext<Summary>({ status: {}, approvals: {}, plans: {} });

/** Returns true if a query's newest load has failed or is late. */
export function isOutdated({ error, isOverdue }: Query<unknown>): boolean {
  return Boolean(error || isOverdue);
}

/** Returns true if the control plane does not respond or records nothing. Its records then say nothing about the present. */
export function isAway(status: Query<Status>): boolean {
  return isOutdated(status) || status.data?.quorum === false || Boolean(status.data?.unhealthyReason);
}

/** Returns true if a polled query may be shown as the present state. */
export function useIsKnown(query: Query<unknown>): boolean {
  const { status } = useContext(SummaryContext);
  return status.data !== undefined && !isAway(status) && !isOutdated(query);
}

export function useSummary(): Summary {
  // Quorum, lag and alarms are not records, so they have no watch.
  const status = useQuery((reader) => reader.getFromLeader("/meshkit/status", {}), [], {
    on: ["peer", "shard", "operation", "cluster"],
    everyMs: POLL_MS,
  });
  const approvals = useQuery(
    (reader) => reader.list("/meshkit/approvals", { status: "PENDING_APPROVAL" }, PENDING_MAX),
    [],
    { on: ["approval"] },
  );
  const plans = useQuery((reader) => reader.list("/meshkit/rebalance-plans", { state: "PENDING" }, PENDING_MAX), [], {
    on: ["rebalance-plan"],
  });
  useEffect(() => {
    if (status.data) reportPoll(status.data.revision);
  }, [status.data]);
  return { status, approvals, plans };
}
