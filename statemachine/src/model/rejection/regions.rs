//! Rejections about replication and failover, added with feature level 3. Append new entries at the end.

macro_rules! regions {
    ($($earlier:tt)*) => { rejections! { $($earlier)*
        /// This cluster does not serve the mesh. [`crate::State::not_active`] builds it.
        NotActive {
            /// The refusing cluster.
            cluster: Option<ClusterId>,
            /// The reason.
            why: Inactivity,
            /// The active cluster, if it is known and is another one.
            active: Option<ClusterId>,
            /// The API endpoints of `active`.
            endpoints: Vec<String>,
            /// The highest epoch that the refusing cluster knows.
            epoch: Epoch,
        } => {
            code: "not_active",
            retryable: true,
            detail: why.detail(cluster.as_ref(), active.as_ref()),
            hint: why.hint(cluster.as_ref(), active.as_ref()),
            measure: (why.as_str(), "active"),
        }

        /// A planned failover has frozen the mesh.
        HandingOver {
            /// The failover.
            operation: OperationId,
            /// The successor.
            to: ClusterId,
        } => {
            code: "handing_over",
            retryable: true,
            detail: format!("cannot write now: the mesh is being handed over to cluster `{to}`"),
            hint: format!("retry in 100 ms; `mesh operations get {operation}` shows the progress"),
            measure: ("frozen", "not frozen"),
        }

        /// The cluster to promote is the active one.
        AlreadyActive {
            /// The cluster.
            cluster: ClusterId,
        } => {
            code: "already_active",
            detail: format!("cannot promote cluster `{cluster}`: it is already active"),
            hint: "`mesh replication status` shows the passive clusters",
            measure: ("active", "passive"),
        }

        /// The successor is too far behind for a planned failover.
        ClusterLagging {
            /// The successor.
            cluster: ClusterId,
            /// Its lag, in revisions.
            lag_revisions: u64,
            /// Its lag, in ms.
            lag_ms: u64,
            /// The setting `failover.lag_max`, in ms.
            limit_ms: u64,
        } => {
            code: "cluster_lagging",
            detail: format!(
                "cannot promote cluster `{cluster}`: it is {lag_ms} ms and {lag_revisions} revisions behind, and \
                 `failover.lag_max` is {limit_ms} ms"
            ),
            hint: "wait until `mesh replication watch` shows that it has caught up",
            measure: (format!("{lag_ms} ms"), format!("{limit_ms} ms")),
        }

        /// The cluster fails a pre-flight check.
        ClusterNotReady {
            /// The cluster.
            cluster: ClusterId,
            /// The condition that must hold.
            rule: Box<str>,
            /// The measured value.
            measured: String,
            /// The required value.
            limit: String,
            /// The operator's next step.
            next: String,
        } => {
            code: "cluster_not_ready",
            detail: format!("cluster `{cluster}` fails the check \"{rule}\": found {measured}, needs {limit}"),
            hint: next,
            measure: (measured, limit),
        }

        /// A failover is running.
        FailoverInProgress {
            /// The failover.
            operation: OperationId,
            /// The successor.
            to: ClusterId,
        } => {
            code: "failover_in_progress",
            detail: format!("cannot change the active cluster: failover `{operation}` to `{to}` is in progress"),
            hint: format!("wait for it to end; `mesh operations get {operation}` shows the progress"),
            measure: ("1 running", "0 running"),
        }

        /// An emergency promotion was requested while the active cluster still serves.
        ActiveStillAlive {
            /// The candidate.
            cluster: ClusterId,
            /// The active cluster.
            active: ClusterId,
            /// The time since a voter last heard from it, in ms.
            silent_ms: u64,
            /// The required silence, in ms.
            needed_ms: u64,
        } => {
            code: "active_still_alive",
            detail: format!(
                "cannot promote cluster `{cluster}` in an emergency: `{active}` was still active {silent_ms} ms ago"
            ),
            hint: format!(
                "if `mesh replication status` shows a broken link to `{active}`, repair it; otherwise use a planned \
                 failover, without --emergency"
            ),
            measure: (format!("silent for {silent_ms} ms"), format!("{needed_ms} ms")),
        }

        /// Too few voters agree to an emergency promotion.
        NoTakeoverQuorum {
            /// The candidate.
            cluster: ClusterId,
            /// The votes that it has, including its own.
            votes: u64,
            /// The votes that it needs.
            needed: u64,
            /// The missing voters, each with the reason.
            why: String,
        } => {
            code: "no_takeover_quorum",
            detail: format!("cannot promote cluster `{cluster}`: it has {votes} of the {needed} votes it needs ({why})"),
            hint: format!(
                "restore contact with the voters; `mesh replication status --in-cluster {cluster}` shows the next step"
            ),
            measure: (votes, needed),
        }

        /// An emergency promotion may lose writes, and the operator has not allowed that.
        DataLossNotAllowed {
            /// The candidate.
            cluster: ClusterId,
            /// The last revision that it holds.
            revision: Revision,
        } => {
            code: "data_loss_not_allowed",
            detail: format!("cannot promote cluster `{cluster}`: writes after revision {revision} may be lost"),
            hint: "repeat the command with --dry-run to see what may be lost, then with --allow-data-loss",
            measure: ("possible loss", "no loss"),
        }

        /// An approval rule applies on a cluster that cannot stage requests.
        SecondPersonNeeded {
            /// The action.
            action: String,
            /// The persons who have asked for it, including the caller.
            endorsers: Vec<String>,
            /// The number of persons who must ask.
            needed: u64,
        } => {
            code: "second_person_needed",
            detail: format!(
                "cannot run {action} yet: its approval rule needs {needed} persons, and only {} asked",
                endorsers.join(" and ")
            ),
            hint: "have another admin run the same command on this cluster within 15 minutes",
            measure: (endorsers.len(), needed),
        }

        /// The tail was imported before.
        TailAlreadyImported {
            /// The tail's id.
            tail: String,
            /// The revision at which the import finished.
            revision: Revision,
        } => {
            code: "tail_already_imported",
            detail: format!("cannot import tail `{tail}`: it was imported at revision {revision}"),
            hint: "`mesh replication tail` lists its writes; redo the remaining ones by hand",
            measure: ("imported", "not imported"),
        }

        /// A step of replication or failover was prepared for a state that has changed since.
        TopologyChanged {
            /// The changed part: `term`, `voters`, `failover step`.
            what: String,
            /// Its present value.
            found: String,
            /// The value that the step needs.
            expected: String,
        } => {
            code: "topology_changed",
            detail: format!("cannot apply an outdated step: {what} is {found}, expected {expected}"),
            hint: "check `mesh replication status`, then repeat the command if it is still needed",
            measure: (found, expected),
        }

        /// A passive cluster still needs the history.
        HistoryHeld {
            /// The cluster.
            cluster: ClusterId,
            /// The requested oldest revision.
            to: Revision,
            /// The oldest revision that is held.
            held: Revision,
        } => {
            code: "history_held",
            detail: format!("cannot compact to revision {to}: cluster `{cluster}` needs the history from {held} on"),
            hint: "name an older revision, wait for the cluster, or shorten the setting `replication.hold`",
            measure: (to, held),
        }
    } };
}
