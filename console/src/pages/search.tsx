// The result of the search field for a text that is no id: it may be a key, or a part of a peer.

import { useEffect } from "preact/hooks";
import { asApiError, type Reader } from "../api/client";
import { useList, useQuery } from "../state/query";
import { href, redirect, useParam } from "../state/router";
import { Loaded, Page, Section } from "../ui/layout";
import { ListTable } from "../ui/table";
import { PeerTable, searchPeers } from "./peers";

const FIRST_ROWS = 10;

/** Returns the timeline that the text clearly means: `orders customer-17`, or any key if nothing else could be meant. */
async function findTimeline(reader: Reader, text: string): Promise<string> {
  const [, namespace, key] = /^([\w.-]+)\s+(.+)$/.exec(text) ?? [];
  if (namespace && key && (await hasNamespace(reader, namespace))) return href(["why", namespace], { key });

  const [only, other] = (await reader.list("/meshkit/namespaces", {}, 2)).items;
  if (!only || other) return "";
  const peers = await searchPeers(reader, { text }, 1);
  return peers.items.length ? "" : href(["why", only.id], { key: text });
}

async function hasNamespace(reader: Reader, id: string): Promise<boolean> {
  try {
    await reader.get("/meshkit/namespaces/{id}", { id });
    return true;
  } catch (error) {
    if (asApiError(error).isTransient) throw error;
    return false;
  }
}

export function SearchPage() {
  const [text] = useParam("q");
  return (
    <Page title="Search">
      <Results key={text} text={text} />
    </Page>
  );
}

function Results({ text }: { text: string }) {
  const timeline = useQuery((reader) => findTimeline(reader, text), [], { on: [] });
  useEffect(() => {
    if (timeline.data) redirect(timeline.data);
  }, [timeline.data]);
  return <Loaded query={timeline}>{(page) => !page && <Choices text={text} />}</Loaded>;
}

function Choices({ text }: { text: string }) {
  const namespaces = useList((reader, limit) => reader.list("/meshkit/namespaces", {}, limit), [], {
    on: ["namespace"],
    first: FIRST_ROWS,
  });
  const peers = useList((reader, limit) => searchPeers(reader, { text }, limit), [], {
    on: ["peer"],
    first: FIRST_ROWS,
  });
  return (
    <>
      <Section title="Keys" aside={<small>To skip this step, type the namespace before the key.</small>}>
        <ListTable
          query={namespaces}
          rowKey={({ id }) => id}
          empty="There is no namespace yet."
          columns={{
            "Owners and outages of": ({ id }) => (
              <a href={href(["why", id], { key: text })}>
                <bdi>{text}</bdi> in {id}
              </a>
            ),
          }}
        />
      </Section>
      <Section title="Peers">
        <PeerTable query={peers} isFiltered />
      </Section>
    </>
  );
}
