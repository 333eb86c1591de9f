// Shows the server's fact of whether keys are served.

import type { Peer, Serving } from "../api/types";
import { href } from "../state/router";
import { sentence, words } from "./format";
import { Notice } from "./layout";
import { Badge, Message, RecordLink, Time, toneOf } from "./text";

interface Props {
  /** Absent if the node cannot tell, as for a time outside its history. */
  serving?: Serving;
  /** False if the fact may be out of date. */
  isKnown: boolean;
}

export function ServingBadge({ serving, isKnown }: Props) {
  return serving ? <Badge value={isKnown ? serving.state : "unknown"} /> : null;
}

/** Shows since when and why keys are not served, or nothing if they are. */
export function ServingNotice({ serving, isKnown }: Props) {
  if (!serving?.cause || !isKnown) return null;
  return (
    <Notice tone={toneOf(serving.state)}>
      <strong>
        {sentence(words(serving.state))} since <Time at={serving.since} />
      </strong>
      <Cause of={serving} />
    </Notice>
  );
}

export function Cause({ of: { cause, detail, peer } }: { of: Serving }) {
  return (
    <span class="cause">
      <Message text={sentence(detail)} />
      <small>
        <a href={href(["manual", cause])} title="What to do">
          <code>{cause}</code>
        </a>{" "}
        {peer && "· "}
        <RecordLink kind="peer" id={peer} />
      </small>
    </span>
  );
}

export type PeerHealth = Peer["health"] | "STOPPED";

/** A peer stays active after it has gone, and is not green then. */
export function PeerStatusBadge({ peer: { status, health } }: { peer: Peer }) {
  const hasGone = status === "ACTIVE" && (health === "DEAD" || health === "SUSPECT");
  return <Badge value={status} tone={hasGone ? "quiet" : undefined} />;
}

/** The API calls a peer that has left cleanly DEAD, and sets `stopped`. */
export function healthOf({ health, stopped }: Peer): PeerHealth {
  return stopped ? "STOPPED" : health;
}
