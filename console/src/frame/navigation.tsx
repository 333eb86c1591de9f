// The menu: a sidebar on wide screens, and a bar at the bottom on phones.

import { useContext, useEffect, useState } from "preact/hooks";
import { asApiError } from "../api/client";
import { theme, zone } from "../state/preferences";
import { address, href, segmentsOf } from "../state/router";
import { type Identity, signOut } from "../state/session";
import { useStore } from "../state/store";
import { SummaryContext } from "../state/summary";
import { SelectField } from "../ui/fields";
import { announce } from "../ui/toast";

/** Path, label and icon. Phones show the first four without opening the menu. */
const ENTRIES = [
  ["", "Overview", "M3 12h4l3-8 4 16 3-8h4"],
  ["services", "Services", "M12 3 3 8l9 5 9-5zM3 12l9 5 9-5M3 16l9 5 9-5"],
  ["peers", "Peers", "M4 4h16v6H4zM4 14h16v6H4zM8 7h.01M8 17h.01"],
  ["approvals", "Approvals", "M12 3 4 6v6c0 4 3 8 8 9 5-1 8-5 8-9V6zM9 12l2 2 4-4"],
  ["operations", "Operations", "M12 3a9 9 0 1 0 9 9M12 7v5l3 2M21 4v4h-4"],
  ["namespaces", "Namespaces", "M4 4h6v6H4zM14 4h6v6h-6zM4 14h6v6H4zM14 14h6v6h-6z"],
  ["plans", "Rebalancing", "M4 8h15l-4-4M20 16H5l4 4"],
  ["replication", "Replication", "M9 9h11v11H9zM15 9V4H4v11h5"],
  ["audit", "Audit", "M5 3h14v18H5zM9 8h6M9 12h6M9 16h3"],
  ["settings", "Settings", "M4 7h16M4 17h16M9 4v6M15 14v6"],
  ["manual", "Manual", "M12 6C10 4 6 4 3 5v14c3-1 7-1 9 1 2-2 6-2 9-1V5c-3-1-7-1-9 1zM12 6v14"],
] as const;

function Icon({ path }: { path: string }) {
  return (
    <svg viewBox="0 0 24 24" aria-hidden="true">
      <path d={path} />
    </svg>
  );
}

export function Navigation({ identity }: { identity: Identity }) {
  const [isOpen, setOpen] = useState(false);
  const [section = ""] = segmentsOf(useStore(address));
  const current = { shards: "namespaces", why: "namespaces" }[section] ?? section;
  const { approvals, plans } = useContext(SummaryContext);
  const pending: Record<string, number | undefined> = {
    approvals: approvals.data?.items.length,
    plans: plans.data?.items.length,
  };
  useEffect(() => address.subscribe(() => setOpen(false)), []);
  return (
    <nav aria-label="Console" class={isOpen ? "open" : undefined}>
      <div class="entries">
        {ENTRIES.map(([path, label, icon]) => (
          <a key={path} href={href(path ? [path] : [])} aria-current={path === current ? "page" : undefined}>
            <Icon path={icon} />
            {label}
            {Boolean(pending[path]) && (
              <span class="count">
                {pending[path]}
                <span class="hidden"> pending</span>
              </span>
            )}
          </a>
        ))}
        <button type="button" aria-expanded={isOpen} onClick={() => setOpen(!isOpen)}>
          <Icon path="M4 6h16M4 12h16M4 18h16" />
          {isOpen ? "Less" : "More"}
        </button>
      </div>
      <Account identity={identity} />
    </nav>
  );
}

/** Returns the highest scope without a limit, and all limited ones. */
function shownScopes({ scopes }: Identity): string[] {
  const isLimited = (scope: string) => scope.includes(":");
  return [...scopes.filter((scope) => !isLimited(scope)).slice(-1), ...scopes.filter(isLimited)];
}

function Account({ identity }: { identity: Identity }) {
  const leave = () => signOut().catch((error) => announce(`Cannot sign out: ${asApiError(error).message}`));
  return (
    <div class="account">
      <SelectField
        label="Theme"
        value={useStore(theme)}
        onChange={(value) => theme.set(value)}
        options={[
          ["system", "System"],
          ["light", "Light"],
          ["dark", "Dark"],
        ]}
      />
      <SelectField
        label="Times"
        value={useStore(zone)}
        onChange={(value) => zone.set(value)}
        options={[
          ["local", "Local"],
          ["utc", "UTC"],
        ]}
      />
      <p>
        <bdi>{identity.principal}</bdi>
        {shownScopes(identity).map((scope) => (
          <small key={scope}>{scope}</small>
        ))}
      </p>
      {["session", "jwt"].includes(identity.method) && (
        <button type="button" onClick={leave}>
          Sign out
        </button>
      )}
    </div>
  );
}
