// Maps the address to a page.

import { Fragment } from "preact";
import { ApprovalPage, ApprovalsPage } from "../pages/approvals";
import { AuditPage } from "../pages/audit";
import { ManualPage } from "../pages/manual";
import { NamespacePage, NamespacesPage } from "../pages/namespaces";
import { OperationPage, OperationsPage } from "../pages/operations";
import { OverviewPage } from "../pages/overview";
import { PeerPage } from "../pages/peer";
import { PeersPage } from "../pages/peers";
import { PlanPage, PlansPage } from "../pages/plans";
import { ReplicationPage } from "../pages/replication";
import { SearchPage } from "../pages/search";
import { ServicePage, ServicesPage } from "../pages/services";
import { SettingsPage } from "../pages/settings";
import { ShardPage, ShardsPage } from "../pages/shards";
import { WhyPage } from "../pages/why";
import { address, segmentsOf } from "../state/router";
import { useStore } from "../state/store";
import { Page } from "../ui/layout";

function pageAt([section, ...rest]: string[]) {
  const [id, number] = rest;
  switch (section) {
    case undefined:
      return <OverviewPage />;
    case "services":
      return id ? <ServicePage name={id} /> : <ServicesPage />;
    case "why":
      return id ? <WhyPage namespace={id} /> : <NamespacesPage />;
    case "peers":
      return id ? <PeerPage id={id} /> : <PeersPage />;
    case "namespaces":
      return id ? <NamespacePage id={id} /> : <NamespacesPage />;
    case "shards":
      return id && number ? <ShardPage namespace={id} shard={Number(number)} /> : <ShardsPage />;
    case "operations":
      return id ? <OperationPage id={id} /> : <OperationsPage />;
    case "plans":
      return id ? <PlanPage id={id} /> : <PlansPage />;
    case "approvals":
      return id ? <ApprovalPage id={id} /> : <ApprovalsPage />;
    case "replication":
      return <ReplicationPage />;
    case "audit":
      return <AuditPage />;
    case "settings":
      return <SettingsPage />;
    case "search":
      return <SearchPage />;
    case "manual":
      return <ManualPage topic={rest.join("/")} />;
    default:
      return (
        <Page title="Page not found" parent={["Overview"]}>
          <p>The console has no page at this address.</p>
        </Page>
      );
  }
}

export function CurrentPage() {
  const url = useStore(address);
  // The key keeps one record's data from showing on the page of another.
  return <Fragment key={url.pathname}>{pageAt(segmentsOf(url))}</Fragment>;
}
