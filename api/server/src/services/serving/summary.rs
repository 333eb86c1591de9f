//! Builds the message that describes a service.

use std::collections::BTreeMap;

use proto::v1::{self, service, status::Finding};
use serving::Coverage;
use statemachine::record::{MoveStep, Namespace, Shard};

use super::{
    catalog::Catalog,
    trends::{Requests, Trends},
};
use crate::{
    services::{findings::health_of, key_failures},
    wire::convert,
};

const OUTAGES_MAX: usize = 100;
const MOVES_MAX: usize = 20;
const FAILED_KEYS_MAX: usize = 20;

/// The findings and moves of all services, grouped once for a whole page.
pub(super) struct Summaries<'a> {
    catalog: &'a Catalog<'a>,
    trends: &'a Trends,
    findings: BTreeMap<String, Vec<Finding>>,
    moving: BTreeMap<&'a str, Vec<&'a Shard>>,
}

impl<'a> Summaries<'a> {
    pub(super) fn new(catalog: &'a Catalog<'a>, trends: &'a Trends, all_findings: Vec<Finding>) -> Self {
        let (mut findings, mut moving) = (BTreeMap::<_, Vec<_>>::new(), BTreeMap::<_, Vec<_>>::new());
        for finding in all_findings {
            findings.entry(finding.service.clone()).or_default().push(finding);
        }
        for shard in catalog.mesh.moving_shards() {
            if let Some(namespace) = catalog.mesh.namespace(&shard.id.namespace) {
                moving.entry(namespace.service_name()).or_default().push(shard);
            }
        }
        Self {
            catalog,
            trends,
            findings,
            moving,
        }
    }

    /// Takes out the summary of a service, if there is such a service.
    pub(super) fn take(&mut self, name: &str) -> Option<v1::Service> {
        let catalog = self.catalog;
        let namespaces = catalog.namespaces.get(name)?;
        let findings = self.findings.remove(name).unwrap_or_default();
        let mut moving = self.moving.remove(name).unwrap_or_default();
        moving.sort_by_key(|shard| shard.moving.as_ref().map(|one| one.begun));
        let is_stopped = |one: &&Namespace| catalog.survey.namespaces.get(&one.id).is_some_and(Coverage::is_stopped);
        let health = match health_of(&findings) {
            "healthy" if namespaces.iter().all(is_stopped) => "stopped",
            health => health,
        };
        let shards = namespaces.iter().map(|one| catalog.mesh.shard_count_of(one));
        Some(v1::Service {
            name: name.to_owned(),
            health: health.to_owned(),
            served: catalog.served(name, |_| true),
            namespaces: namespaces.iter().map(|one| one.id.to_string()).collect(),
            shards: shards.fold(0, u32::saturating_add),
            peers: Some(catalog.peers(name)),
            traffic: catalog
                .traffic(name)
                .and_then(|traffic| Requests::recent(traffic).rates()),
            outages: self.outages(namespaces),
            moving: u32::try_from(moving.len()).unwrap_or(u32::MAX),
            moves: moving
                .iter()
                .take(MOVES_MAX)
                .filter_map(|shard| self.describe_move(shard))
                .collect(),
            findings,
            last_hour: self.trends.last_hour(name),
            awake_keys: u32::try_from(catalog.awake_keys(name).unwrap_or(0)).unwrap_or(u32::MAX),
            failed_keys: self.failed_keys(name),
        })
    }

    fn failed_keys(&self, service: &str) -> Vec<v1::KeyFailure> {
        let Some(live) = &self.catalog.live else {
            return Vec::new();
        };
        let named = live.key_processes.get(service).map(key_failures::newest_first);
        let shown = named.into_iter().flatten().take(FAILED_KEYS_MAX);
        shown.map(|key| key_failures::to_message(key, live.at_ms)).collect()
    }

    fn outages(&self, namespaces: &[&Namespace]) -> Vec<service::Outage> {
        let mut groups = Vec::new();
        for namespace in namespaces {
            groups.extend(
                self.catalog
                    .groups(namespace)
                    .iter()
                    .map(|group| (&namespace.id, group)),
            );
        }
        groups.sort_by_key(|(_, group)| group.outage.since_ms);
        let outages = groups.into_iter().map(|(namespace, group)| service::Outage {
            namespace: namespace.to_string(),
            shards: u32::try_from(group.shards).unwrap_or(u32::MAX),
            shard: group.shard,
            serving: Some(convert::serving(Some(&group.outage))),
        });
        outages.take(OUTAGES_MAX).collect()
    }

    fn describe_move(&self, shard: &Shard) -> Option<service::Move> {
        let (moving, message) = (shard.moving.as_ref()?, convert::shard(shard));
        let live = self.catalog.live.as_ref();
        let blocked_by = match (live.and_then(|live| live.blocker(shard)), moving.step) {
            (Some(reported), _) if !reported.is_empty() => reported.to_owned(),
            (_, MoveStep::Preparing) => format!("{} has not prepared the shard yet", moving.to),
            (_, MoveStep::Stopping) => format!("{} has not stopped the shard yet", message.owner),
        };
        Some(service::Move {
            namespace: message.namespace,
            shard: message.shard,
            from: message.owner,
            moving: message.moving,
            since: message.changed_at,
            blocked_by,
        })
    }
}
