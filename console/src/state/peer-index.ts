// All peers, for searches that the API has no filter for. It is read at the first search, and follows the watch.

import { Reader } from "../api/client";
import type { Peer } from "../api/types";
import { type Update, updates } from "./live";
import { session } from "./session";

let index: Promise<{ peers: Map<string, Peer>; revision: number }> | undefined;

async function load() {
  const { items, revision } = await new Reader().list("/meshkit/peers", {}, Number.POSITIVE_INFINITY);
  return { peers: new Map(items.map((peer) => [peer.id, peer])), revision };
}

async function apply({ revision, changes }: Update): Promise<void> {
  const current = index;
  const loaded = await current?.catch(() => undefined);
  if (!loaded || index !== current || revision <= loaded.revision) return;
  if (!changes) {
    index = undefined;
    return;
  }
  for (const { kind, id, after } of changes) {
    if (after?.peer) loaded.peers.set(id, after.peer);
    else if (kind === "peer") loaded.peers.delete(id);
  }
  loaded.revision = revision;
}

updates.subscribe(apply);
// A restore, which takes the revision back, also ends the session.
session.subscribe(() => {
  index = undefined;
});

/** Returns the matching peers in order of id. */
export async function findPeers(reader: Reader, matches: (peer: Peer) => boolean): Promise<Peer[]> {
  index ??= load();
  const loaded = await index.catch((error) => {
    index = undefined;
    throw error;
  });
  reader.revision = Math.min(reader.revision, loaded.revision);
  return [...loaded.peers.values()].filter(matches).sort((a, b) => (a.id < b.id ? -1 : 1));
}
