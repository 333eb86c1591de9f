// Tells the user if the page is current, and shows the way to other nodes if it is not.

import { useContext, useRef } from "preact/hooks";
import type { Status } from "../api/types";
import { type Connection, connection, POLL_MS } from "../state/live";
import { useQuery } from "../state/query";
import { address } from "../state/router";
import { useStore } from "../state/store";
import { isOutdated, SummaryContext } from "../state/summary";
import { sentence } from "../ui/format";
import { Notice } from "../ui/layout";
import { Message, Time, type Tone } from "../ui/text";

/** Returns the state of the watch. A page that polls is broken while its poll fails or is late. */
function useConnection(): Connection {
  const current = useStore(connection);
  const { status } = useContext(SummaryContext);
  const polled = useRef({ data: status.data, at: new Date().toISOString() });
  if (polled.current.data !== status.data) polled.current = { data: status.data, at: new Date().toISOString() };
  if (current.state !== "polling" || !isOutdated(status)) return current;
  return {
    state: "broken",
    since: polled.current.at,
    why: status.error?.message ?? `${location.host} has not responded yet`,
  };
}

const LABELS: Record<Connection["state"], [Tone, string]> = {
  live: ["good", "Live"],
  connecting: ["quiet", "Connecting"],
  polling: ["quiet", `Every ${POLL_MS / 1000} s`],
  broken: ["bad", "Not live"],
};

export function LiveIndicator() {
  const [tone, label] = LABELS[useConnection().state];
  return (
    <span class={`badge live ${tone}`} role="status">
      {label}
    </span>
  );
}

export function Banners() {
  const current = useConnection();
  const status = useContext(SummaryContext).status.data;
  const isReplicated = Boolean(status?.role);
  // The addresses have to be known before this node fails.
  const clusters = useQuery(
    async (reader) => (isReplicated ? (await reader.get("/meshkit/replication", {})).clusters : []),
    [isReplicated],
    { on: ["cluster"] },
  );
  const remote = clusters.data?.flatMap(({ id, endpoints }) => endpoints.map((api) => ({ cluster: id, api }))) ?? [];
  const local = status?.nodes.map(({ api }) => ({ cluster: status.cluster, api })) ?? [];
  const nodes = [...local, ...remote.filter(({ cluster }) => cluster !== status?.cluster)];
  return (
    <>
      {current.state === "broken" && (
        <Notice tone="bad" role="alert">
          <strong>
            Not live since <Time at={current.since} />
          </strong>
          <span>
            <Message text={sentence(current.why)} />. The page keeps trying, and shows what it last knew.
          </span>
          <OtherNodes nodes={nodes} />
        </Notice>
      )}
      {status && <Outage status={status} nodes={current.state === "broken" ? [] : nodes} />}
      {status?.role && status.role !== "active" && !status.unhealthyReason && (
        <Notice tone="quiet">
          This node belongs to {status.cluster}, which is {status.role}.
          {status.activeCluster && ` The active cluster is ${status.activeCluster}.`}
        </Notice>
      )}
    </>
  );
}

interface KnownNode {
  cluster: string;
  api: string;
}

/** If this node is only cut off, the others are ahead of it. */
function Outage({ status, nodes }: { status: Status; nodes: KnownNode[] }) {
  if (status.quorum && !status.unhealthyReason) return null;
  return (
    <Notice tone="bad" role="alert">
      <strong>{status.quorum ? "Writes have stopped" : `No quorum in ${status.cluster}`}</strong>
      {status.unhealthyReason && <Message text={sentence(status.unhealthyReason)} />}
      {status.unhealthyHint && <Message text={sentence(status.unhealthyHint)} />}
      <OtherNodes nodes={nodes} />
    </Notice>
  );
}

function OtherNodes({ nodes }: { nodes: KnownNode[] }) {
  const { pathname, search } = useStore(address);
  const known = nodes
    .filter(({ api }) => api.startsWith("https://") && URL.canParse(api))
    .map(({ cluster, api }) => ({ cluster, url: new URL(pathname + search, api) }));
  // The cookie belongs to a host name. If all nodes share a host, keep the name that the user reached it by.
  if (new Set(known.map(({ url }) => url.hostname)).size === 1) {
    for (const { url } of known) url.hostname = location.hostname;
  }
  const others = known.filter(({ url }) => url.origin !== location.origin);
  if (!others.length) return null;
  return (
    <span class="actions">
      Continue at
      {others.map(({ cluster, url }) => (
        <a key={url.host} class="button" href={url.href}>
          {url.host} ({cluster})
        </a>
      ))}
    </span>
  );
}
