//! Decides which shards of elastic namespaces to split, to merge, and to give readers. No decision here changes an owner.
//!
//! All thresholds are relative to the mean fair share of the namespace's live peers.
//! docs/reference/placement-rules.md lists the rules.
//! A [`Resizer`] lives for one leadership, and holds only timers and counts of reports.

mod merges;
mod readers;
mod scan;
mod splits;
mod streaks;

use std::collections::BTreeMap;

use statemachine_rules::RANGE_LOADS_INTERVAL_MS;

pub(super) use self::{
    merges::ColdPair,
    scan::{Input, is_isolated},
};
use self::{merges::Merges, readers::Readers, scan::Scan, streaks::Streaks};
use crate::{
    Command, NamespaceId,
    load::Loads,
    record::{Guardrail, GuardrailRule, NamespacePhase},
};

/// Maximum number of commands of one scan over all namespaces. The next scan continues after the last namespace.
const COMMANDS_MAX: usize = 256;

/// The timers of one namespace, and the results of its last scan.
#[derive(Debug, Default, Clone)]
struct Timers {
    streaks: Streaks,
    readers: Readers,
    merges: Merges,
    /// Mesh time of the last scan, unless it found shards that are too wide for the number of peers.
    spread_ms: Option<u64>,
    guardrails: Vec<Guardrail>,
}

/// One leader's timers for all elastic namespaces.
#[derive(Debug, Default, Clone)]
pub(super) struct Resizer {
    namespaces: BTreeMap<NamespaceId, Timers>,
    next_scan_ms: u64,
    /// The namespace with which the next scan begins, if the last one was cut short.
    resume_at: Option<NamespaceId>,
    /// True if the previous step returned commands. The step after it is left to the planner.
    has_proposed: bool,
}

impl Resizer {
    /// Returns commands for distinct shards. It reads the elastic shards only once per interval of the peers' reports.
    ///
    /// `merge_guardrail` returns the rule that keeps the shards of a pool from merging.
    pub fn step(&mut self, input: &Input<'_>, merge_guardrail: impl Fn(usize) -> Option<Guardrail>) -> Vec<Command> {
        let now_ms = input.now.mesh_time_ms;
        if std::mem::take(&mut self.has_proposed) || now_ms < self.next_scan_ms {
            return Vec::new();
        }
        self.next_scan_ms = now_ms + RANGE_LOADS_INTERVAL_MS;
        self.namespaces.retain(|id, _| input.mesh.namespace(id).is_some());
        let elastic = input.mesh.namespaces_after(None);
        let mut elastic = Vec::from_iter(elastic.filter(|namespace| namespace.elastic.is_some()));
        if elastic.is_empty() {
            return Vec::new();
        }
        let resume_at = self.resume_at.take();
        let first = elastic.partition_point(|namespace| Some(&namespace.id) < resume_at.as_ref());
        elastic.rotate_left(first);
        let (planned, mut commands) = (scan::planned_shards(input.mesh), Vec::new());
        let mut mesh_shards = input.mesh.reserved_shard_count();
        for namespace in elastic {
            if commands.len() >= COMMANDS_MAX {
                self.resume_at = Some(namespace.id.clone());
                break;
            }
            let timers = self.namespaces.entry(namespace.id.clone()).or_default();
            let scan = Scan::new(input, namespace, &planned);
            let guardrails = match scan {
                Some(scan) if namespace.rebalance.enabled && namespace.phase == NamespacePhase::Active => {
                    commands.extend(timers.scan(&scan, &mut mesh_shards, merge_guardrail(scan.pool)));
                    continue;
                }
                _ if !namespace.rebalance.enabled => vec![Guardrail::new(GuardrailRule::NamespaceDisabled, 0, 1)],
                Some(_) | None => Vec::new(),
            };
            *timers = Timers {
                spread_ms: (!guardrails.is_empty()).then_some(now_ms),
                guardrails,
                ..Timers::default()
            };
        }
        self.has_proposed = !commands.is_empty();
        commands
    }

    /// Returns true if a pool's elastic shards may still be too few for a peer that has been alive since `since_ms`.
    pub fn is_spreading(&self, loads: &Loads, pool: usize, since_ms: u64) -> bool {
        let mut in_pool = self.namespaces.iter();
        in_pool.any(|(id, timers)| loads.namespace_pool(id) == Some(pool) && timers.spread_ms <= Some(since_ms))
    }

    /// Returns the rules that applied in the last scan.
    pub fn guardrails(&self) -> impl Iterator<Item = Guardrail> {
        self.namespaces.iter().flat_map(|(id, timers)| {
            let guardrails = timers.guardrails.iter().cloned();
            guardrails.map(move |guardrail| guardrail.in_namespace(id))
        })
    }

    /// Removes and returns, by namespace, the cold neighbours that the last scan found on different owners.
    pub fn take_cold_pairs(&mut self) -> Vec<(NamespaceId, Vec<ColdPair>)> {
        let all = self.namespaces.iter_mut();
        let with_pairs = all.filter(|(_, timers)| !timers.merges.apart.is_empty());
        with_pairs
            .map(|(id, timers)| (id.clone(), std::mem::take(&mut timers.merges.apart)))
            .collect()
    }
}

impl Timers {
    /// Applies all rules to one namespace. `mesh_shards` counts the shards of all namespaces, with those of planned splits.
    fn scan(&mut self, scan: &Scan<'_>, mesh_shards: &mut u64, merge_guardrail: Option<Guardrail>) -> Vec<Command> {
        self.guardrails.clear();
        self.streaks.update(scan);
        let mut commands = self.readers.plan(scan, &self.streaks, &mut self.guardrails);
        let splits = splits::plan(scan, &self.streaks, mesh_shards, &mut self.guardrails);
        self.spread_ms = (!splits.is_spreading).then_some(scan.input.now.mesh_time_ms);
        commands.extend(splits.commands);
        let merges = self.merges.plan(scan, splits.isolated);
        match merge_guardrail {
            None => commands.extend(merges),
            Some(guardrail) => self.guardrails.extend((!merges.is_empty()).then_some(guardrail)),
        }
        commands
    }
}
