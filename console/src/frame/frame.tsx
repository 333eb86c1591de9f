// The frame around every page of a signed-in user.

import { useEffect, useState } from "preact/hooks";
import { ActionDialog } from "../actions/dialog";
import { follow } from "../state/live";
import { href, navigate } from "../state/router";
import { type Identity, missingScope } from "../state/session";
import { isAway, SummaryContext, useSummary } from "../state/summary";
import { Toast } from "../ui/toast";
import { Banners, LiveIndicator } from "./liveness";
import { Navigation } from "./navigation";
import { CurrentPage } from "./routes";

export function Frame({ identity }: { identity: Identity }) {
  // EventSource cannot send a token.
  const mayWatch = identity.method !== "jwt" && !missingScope(identity, "mesh.watch");
  useEffect(() => follow(mayWatch), [mayWatch]);
  const summary = useSummary();
  const status = summary.status.data;
  return (
    <SummaryContext.Provider value={summary}>
      <div class="frame">
        <header>
          <a class="skip" href="#main">
            Skip to content
          </a>
          <a class="brand" href={href([])}>
            <img src="/console/assets/icon.svg" alt="MeshKit" width="28" height="28" />
            <span>
              <strong>{status?.mesh}</strong>
              <small>{status?.cluster}</small>
            </span>
          </a>
          <Search />
          <LiveIndicator />
        </header>
        <Navigation identity={identity} />
        <main id="main" class={isAway(summary.status) ? "stale" : undefined} tabIndex={-1}>
          <Banners />
          <CurrentPage />
        </main>
      </div>
      <ActionDialog />
      <Toast />
    </SummaryContext.Provider>
  );
}

/** Returns the page of an id, or else a search for a key or a peer. */
function pageFor(text: string): string {
  const prefix = /^(op|ap|rp)-\d{12}-/.exec(text)?.[1];
  if (prefix) return href([{ op: "operations", ap: "approvals" }[prefix] ?? "plans", text]);
  if (/^[^/\s]+\/\d+$/.test(text)) return href(["shards", ...text.split("/")]);
  return text ? href(["search"], { q: text }) : href(["peers"]);
}

function Search() {
  const [text, setText] = useState("");
  const submit = (event: Event) => {
    event.preventDefault();
    navigate(pageFor(text.trim()));
    setText("");
  };
  return (
    <form class="search" onSubmit={submit}>
      <input
        type="search"
        aria-label="Find a key, peer, shard or id"
        placeholder="Key, peer, shard or id"
        autocapitalize="off"
        spellcheck={false}
        value={text}
        onInput={(event) => setText(event.currentTarget.value)}
      />
    </form>
  );
}
