//! The list of planted bugs, which show that the invariants detect real defects.
//!
//! Each bug is a call of `is_planted` at the shipped line that it breaks. No scenario, invariant or test knows a bug.

pub mod hunt;
pub mod stored;

use crate::world::findings::Subject;

/// A planted bug.
#[derive(Debug, Clone, Copy)]
pub struct Plant {
    /// The command line whose seeds have to catch it. In [`TESTED`], the test that has to fail.
    pub scenario: &'static str,
    /// Its name in the shipped code, and for `--plant`.
    pub name: &'static str,
    /// The wrong behaviour.
    pub effect: &'static str,
    /// The subject of the invariants that it breaks.
    subject: Subject,
}

impl Plant {
    const fn new(scenario: &'static str, name: &'static str, effect: &'static str) -> Self {
        Self {
            scenario,
            name,
            effect,
            subject: Subject::Safety,
        }
    }

    /// Declares that the bug only falsifies what the mesh tells its operator.
    const fn in_reports(self) -> Self {
        Self {
            subject: Subject::Reports,
            ..self
        }
    }

    /// Finds a bug by its name.
    ///
    /// # Errors
    /// No bug has this name.
    pub fn named(name: &str) -> Result<Self, String> {
        let found = ALL.iter().find(|plant| plant.name == name);
        found.copied().ok_or_else(|| {
            let names: Vec<_> = ALL.iter().map(|plant| plant.name).collect();
            format!("no planted bug has this name; the names are {}", names.join(", "))
        })
    }
}

/// The bugs that only show in a mesh or an order of events that no scenario has. `./check plants` runs their tests.
#[rustfmt::skip]
pub const TESTED: &[Plant] = &[
    Plant::new("watch::tests::index::indexed_feeds_deliver_what_a_scan_of_all_revisions_selects", "unindexed-before", "The index of watches ignores a change's `before`, so a former owner never learns of its loss."),
    Plant::new("watch::tests::index::indexed_feeds_deliver_what_a_scan_of_all_revisions_selects", "early-progress", "An idle feed reports a position whose changes it has not delivered."),
    Plant::new("presence::tests::heartbeats_postpone_the_deadline_of_a_live_peer", "unpostponed-deadline", "A heartbeat does not postpone its queued deadline."),
    Plant::new("watch_refusals::learner_serves_watches_until_it_is_cut_off", "confident-learner", "A learner that is cut off keeps sending progress."),
    Plant::new("join::requests::peer_can_watch_on_a_node_that_routers_have_filled", "shared-permits", "Routers take the watch permits that peers need."),
    Plant::new("watch_load::other_tasks_run_while_a_change_reaches_many_routers", "unpaced-watches", "A change wakes all routers' watches at once, ahead of consensus."),
    Plant::new("heartbeat_stream::late_response_is_not_taken_for_that_of_a_later_heartbeat", "reused-stream", "A peer keeps its stream after a timeout, so a late response extends a later lease."),
    Plant::new("load::ranges::reused_number_inherits_no_estimate_or_report", "reused-estimate", "A shard inherits the load of an earlier shard with its number."),
    Plant::new("control::elastic::rules::load_that_swings_around_split_threshold_splits_once", "merge-at-split-threshold", "Shards merge below the load at which they split."),
    Plant::new("elastic::joining::old_process_gets_a_name_only_after_its_elastic_shards_have_moved", "old-peer-takes-range", "A process that does not accept ranges gets an elastic shard by taking a name over."),
    Plant::new("properties::exclusive_shards_meet_the_contract", "trusted-silence", "An owner counts as serving until it is suspected, however long a leader postpones that."),
    Plant::new("interruptions::inherited_outage_ends_with_the_last_leader_unless_its_owner_repeats_it", "outlasting-proof", "An outage that a lost leader has stored lasts until the next leader can write."),
    Plant::new("stories::crash_loop_keeps_its_clock_through_restarts_and_elections", "restarted-outage-clock", "An outage begins anew with each process of its owner."),
    Plant::new("interruptions::period_lasts_until_every_owner_is_confirmed_and_no_outage_is_young", "endless-unwatched-period", "A new leader never ends the unwatched period, which then excuses every omission."),
    Plant::new("driver::tests::declared_leases::lease_that_a_passive_cluster_does_not_know_is_not_granted", "unreplicated-lease", "A namespace's longer lease is granted before the passive clusters know it, so it outlasts their pause."),
    Plant::new("driver::tests::declared_leases::each_service_pauses_for_its_own_lease_or_the_stated_one", "usual-pause", "The pause of leases ignores the leases that namespaces declare."),
    Plant::new("driver::tests::declared_leases::next_leader_waits_for_a_lease_from_before_it_was_lowered", "forgotten-declared-lease", "Waits ignore the longer lease that a namespace declared before."),
    Plant::new("driver::tests::declared_leases::new_namespace_gets_no_shards_until_the_longest_pause_has_ended", "creation-in-pause", "A new namespace gets shards while a lost namespace of its name may still be served."),
    Plant::new("driver::tests::declared_leases::name_passes_to_a_longer_lease_only_once_the_passive_cluster_knows", "reused-name", "A name passes to a service with a longer lease before the passive clusters know it."),
    Plant::new("simulation::no_acknowledged_write_is_lost_in_any_order_of_steps", "same-number", "A run of a key takes the number of the last one."),
    Plant::new("simulation::no_acknowledged_write_is_lost_in_any_order_of_steps", "no-check-after-reserving", "A run that has lost its key goes on after reserving a number."),
    Plant::new("simulation::no_acknowledged_write_is_lost_in_any_order_of_steps", "no-pin", "A run shows its source without storing a piece that names it."),
    Plant::new("simulation::no_acknowledged_write_is_lost_in_any_order_of_steps", "show-without-check", "Output that needs no sync leaves although the key's claim has ended."),
    Plant::new("simulation::no_acknowledged_write_is_lost_in_any_order_of_steps", "answer-before-upload", "A response does not wait for the upload of its changes."),
    Plant::new("simulation::no_acknowledged_write_is_lost_in_any_order_of_steps", "answer-without-check", "A response leaves after its upload although the key's claim has ended."),
    Plant::new("simulation::no_acknowledged_write_is_lost_in_any_order_of_steps", "check-before-upload", "A response's claim is checked before the upload, and not after it."),
    Plant::new("simulation::no_acknowledged_write_is_lost_in_any_order_of_steps", "delete-without-check", "A run that has lost its key calls its index final, so lower objects are deleted."),
    Plant::new("simulation::no_acknowledged_write_is_lost_in_any_order_of_steps", "check-before-compacting", "An index is final if the claim held before its upload."),
    Plant::new("simulation::no_acknowledged_write_is_lost_in_any_order_of_steps", "delete-higher-runs", "The objects above an expired index are deleted too."),
    Plant::new("capture::tests::snapshot_of_a_writer_that_never_pauses_is_a_state_that_a_power_cut_could_leave", "one-round", "A snapshot reads the changed files only once."),
    Plant::new("machine::tests::rules_hold_under_any_events", "start-beside-stopping-process", "A request starts a key whose last process is still stopping."),
    Plant::new("machine::tests::rules_hold_under_any_events", "evict-before-healthy", "An idle key gives way to one that may not exist."),
    Plant::new("machine::tests::rules_hold_under_any_events", "wait-beside-idle-key", "A new key waits for slow saves, although an idle key could give way."),
    Plant::new("machine::tests::rules_hold_under_any_events", "kill-before-lease-ends", "A process is killed when its lease is about to end."),
    Plant::new("machine::tests::rules_hold_under_any_events", "kill-in-silence", "A kill at the end of the lease is not reported."),
];

/// The bugs that a scenario has to catch.
#[rustfmt::skip]
pub const ALL: &[Plant] = &[
    Plant::new("run", "unsynced-append", "An append is acknowledged without a sync of the log."),
    Plant::new("run", "unflushed-state", "The state is not flushed, so the log is purged beyond it."),
    Plant::new("run", "refused-torn-log", "A torn log tail is treated as corruption."),
    Plant::new("run", "gap-in-log", "A recovery right after a snapshot install leaves a gap in the log."),
    Plant::new("run", "hasty-purge", "The log is purged as if no node were being rebuilt."),
    Plant::new("run", "pruned-floor", "Compaction also removes the revision at the history's floor."),
    Plant::new("run", "incomplete-backup", "A backup lacks the oldest revision of its history."),
    Plant::new("run", "read-without-index", "A linearizable read does not ask for a read index."),
    Plant::new("run", "unconfirmed-read", "A leader gives a read index without asking a majority."),
    Plant::new("run", "definite-failure", "A write with an unknown outcome is reported as not applied."),
    Plant::new("run", "ignored-idempotency-key", "A retry with a known idempotency key runs again."),
    Plant::new("run", "skipped-etag", "`If-Match` always holds."),
    Plant::new("run", "frozen-version", "A change does not raise the record's version."),
    Plant::new("run", "unchained-rejection", "The audit chain omits rejected commands."),
    Plant::new("run", "clock-in-apply", "Apply reads the node's own clock."),
    Plant::new("run", "forgotten-removal", "A removed node is missing from the list of removed nodes."),
    Plant::new("run", "fixed-timeouts", "Timeouts ignore the round trips between nodes, and no leader steps down."),
    Plant::new("run", "stubborn-leader", "A leader without a majority does not step down."),
    Plant::new("run", "blind-handover", "Leadership is transferred without checking that the target can lead."),
    Plant::new("rebalance", "skipped-move", "A plan counts a move as done without beginning it."),
    Plant::new("rebalance", "stray-move", "Every move of a plan goes to the target of its first move."),
    Plant::new("rebalance", "stalled-plan", "A new leader does not resume a running plan."),
    Plant::new("rebalance", "unfenced-move", "A move does not raise the shard's token."),
    Plant::new("regions", "hasty-promotion", "A voter votes while its promise to the active cluster lasts."),
    Plant::new("regions", "forgotten-promise", "A restarted voter does not wait for its earlier promises."),
    Plant::new("regions", "unchecked-mesh-lease", "The active cluster serves without a lease."),
    Plant::new("regions", "dropped-tail", "A seeding cuts a tail off without exporting it."),
    Plant::new("regions", "unlogged-hand-over", "A planned failover takes effect without a logged hand-over."),
    Plant::new("regions", "passive-leases", "A passive cluster gives leases to peers."),
    Plant::new("services", "reused-epoch", "A restored mesh derives its epoch from its own copy alone."),
    Plant::new("services", "unpaused-leases", "A restored mesh does not wait for the leases of the lost history."),
    Plant::new("services", "resumed-after-recovery", "A watch of shards resumes in the other history of a recovered cluster."),
    Plant::new("services", "stale-view-lease", "A lease is renewed for a view that lacks the loss of a shard."),
    Plant::new("services", "forgotten-longer-lease", "Waits ignore longer leases of an earlier `presence.lease`."),
    Plant::new("services", "hasty-death", "A suspect peer is declared dead before its lease has expired."),
    Plant::new("services", "unfenced-takeover", "A process that takes over a name keeps its predecessor's tokens."),
    Plant::new("services", "leaderless-watch", "A node without a leader keeps confirming its watches."),
    Plant::new("services", "confident-router", "A router never marks its routes as believed."),
    Plant::new("services", "lingering-owner", "A peer still grants claims to a shard that it has stopped."),
    Plant::new("services", "unheld-claim", "A hand-over does not wait for held claims."),
    Plant::new("services", "uncounted-suspend", "The Rust SDK's lease clock does not count a suspend."),
    Plant::new("services", "lease-by-timer", "A peer grants claims until its timer reports the end of the lease."),
    Plant::new("services", "forgotten-suspicion", "A stalled heartbeat renews the lease of a peer that has been suspected meanwhile."),
    Plant::new("services", "uncounted-election", "A new leader counts a peer's silence from before its own election."),
    Plant::new("services", "peer-sized-pause", "The pause after a restore lasts only for the shortest lease of a peer."),
    Plant::new("services", "unlocked-read", "A proof file is read without its lock."),
    Plant::new("services", "unchecked-inode", "A copy of a proof file counts as a proof."),
    Plant::new("services", "unmapped-proof", "A proof file is not mapped, so closing its descriptor frees the lock."),
    Plant::new("services", "death-by-reset", "A peer whose watch has broken is declared dead."),
    Plant::new("services", "stubborn-sick-leader", "A leader that is too slow does not give way."),
    Plant::new("services", "unbraked-crash", "The crash brake is off."),
    Plant::new("services", "hidden-crash", "The shards of a crashed or silent owner count as served.").in_reports(),
    Plant::new("services", "ignored-obstacles", "The leader drops the obstacles that peers report.").in_reports(),
    Plant::new("services", "forgotten-observations", "`mesh why` ignores what the leader has observed.").in_reports(),
    Plant::new("services", "alarming-move", "A shard counts as unserved as soon as a move stops it.").in_reports(),
    Plant::new("services", "alarming-stop", "A service that was stopped on purpose counts as unserved.").in_reports(),
    Plant::new("missed-epoch", "unmissed-epoch", "A region that may have missed an epoch pauses only for the leases that it knows."),
    Plant::new("services --regions", "unawaited-suspicion", "A leader that regains the mesh lease ignores the suspicions in its log."),
    Plant::new("services --regions", "keep-in-old-field", "A keeping lease is sent as a full lease."),
    Plant::new("services --regions", "keep-starts-shards", "A peer starts shards under a keeping lease."),
    Plant::new("services --regions", "keep-unlisted-shard", "A peer keeps a shard that its new view does not give it."),
    Plant::new("services --regions", "keep-on-old-view", "A keeping lease counts before the view has reached its epoch."),
    Plant::new("services --regions", "unfenced-region", "A passive cluster takes over by itself, without the voters."),
    Plant::new("services --elastic", "stop-by-number", "A peer acknowledges the stop of a new shard while it still works on the old one."),
    Plant::new("services --elastic", "child-epoch-one", "The new shards of a split begin at epoch 1."),
    Plant::new("services --elastic", "merge-keeps-epoch", "A merged shard keeps the epoch of its left part."),
    Plant::new("services --elastic", "merge-two-owners", "Shards of two owners can be merged."),
    Plant::new("services --elastic", "half-a-unit", "A router applies half of a split or a merge."),
    Plant::new("services --elastic", "cut-off-by-one", "A split leaves the highest hash without a shard."),
    Plant::new("services --elastic", "claim-on-reader", "A reader grants claims as an owner does."),
];
