// A page of the manual that the node embeds, opened at the section of a topic.

import type { ComponentChildren } from "preact";
import { useEffect } from "preact/hooks";
import { type ManualText, readManual } from "../api/client";
import { useQuery } from "../state/query";
import { address, href } from "../state/router";
import { useStore } from "../state/store";
import { Loaded, Page } from "../ui/layout";
import { Markdown } from "../ui/markdown";

/** The pages of `docs/` that the nodes embed. The others are for contributors. */
const EMBEDDED = /^\/docs\/(?!adr\/|internals\/)(.*)\.md$/;

/** Returns a link of the page at `path`. A file that the node does not have is named instead. */
function linkFrom(path: string, label: ComponentChildren, target: string): ComponentChildren {
  if (target.startsWith("https://")) return <a href={target}>{label}</a>;

  const { pathname, hash } = new URL(target, `${location.origin}/docs/${path}.md`);
  const page = EMBEDDED.exec(pathname)?.[1];
  if (page) return <a href={href(["manual", ...page.split("/")]) + hash}>{label}</a>;
  return (
    <>
      {label} (<code>{pathname.slice(1)}</code> in MeshKit's source)
    </>
  );
}

/** `topic` is a finding, a cause or the path of a page, as for `mesh manual`. */
export function ManualPage({ topic }: { topic: string }) {
  const query = useQuery(() => readManual(topic || "README"), [topic], { on: [] });
  const title = /^# (.*)/.exec(query.data?.text ?? "")?.[1] ?? "Manual";
  return (
    <Page title={title} parent={topic ? ["Manual", "manual"] : undefined}>
      <Loaded query={query}>{(page) => <Article page={page} />}</Loaded>
    </Page>
  );
}

function Article({ page: { path, anchor, text } }: { page: ManualText }) {
  const wanted = useStore(address).hash.slice(1) || anchor;
  useEffect(() => {
    const heading = document.getElementById(wanted);
    heading?.classList.add("wanted");
    heading?.scrollIntoView();
    return () => heading?.classList.remove("wanted");
  }, [wanted]);
  return (
    <article class="card manual">
      <Markdown text={text.replace(/^# .*/, "")} link={(label, target) => linkFrom(path, label, target)} />
    </article>
  );
}
