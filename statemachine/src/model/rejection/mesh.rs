//! Rejections about peers, operations, clusters, feature levels and history.
//!
//! This section is released: do not add, remove or reorder entries or fields.

macro_rules! mesh {
    ($($earlier:tt)*) => { rejections! { $($earlier)*
        /// The peer is being drained, or has been.
        PeerDraining {
            /// The peer.
            peer: PeerId,
            /// The operation.
            operation: Option<OperationId>,
        } => {
            code: "peer_draining",
            detail: match operation {
                Some(operation) => format!("peer `{peer}` is draining or drained by operation `{operation}`"),
                None => format!("peer `{peer}` is draining or drained"),
            },
            hint: format!("`mesh peers undrain {peer}` first"),
            measure: ("draining or drained", "not draining"),
        }

        /// The peer still owns shards.
        PeerOwnsShards {
            /// The peer.
            peer: PeerId,
            /// The number of its shards and copies.
            shards: u64,
        } => {
            code: "peer_owns_shards",
            detail: format!("peer `{peer}` has {shards} shards or copies of shards, those on their way to it counted"),
            hint: format!("`mesh peers drain {peer} --wait` first"),
            measure: (shards, 0),
        }

        /// The operation has ended.
        OperationFinished {
            /// The operation.
            operation: OperationId,
            /// Its final state.
            state: OperationState,
        } => {
            code: "operation_finished",
            detail: format!("operation `{operation}` has ended: {}", state.as_str()),
            hint: format!("`mesh operations get {operation}` shows how it ended"),
            measure: (state.as_str(), "running"),
        }

        /// The operation is not at the step that a controller wanted to finish.
        OperationMoved {
            /// The operation.
            operation: OperationId,
            /// The step that was to be finished.
            step: u32,
        } => {
            code: "operation_moved",
            detail: format!("operation `{operation}` is not at step {step} any more"),
            hint: "read the operation again",
            measure: ("another step", format!("step {step}")),
        }

        /// The signed hash differs from the audit chain, or is too old to compare.
        CheckpointStale {
            /// The revision that was signed.
            revision: Revision,
        } => {
            code: "checkpoint_stale",
            detail: format!("the checkpoint of revision {revision} does not match the chain, or is too old to tell"),
            hint: "sign a newer revision",
            measure: (format!("revision {revision}"), "the chain's own hash"),
        }

        /// `InitMesh` was proposed for an initialized mesh.
        MeshInitialized => {
            code: "mesh_initialized",
            detail: "the mesh is initialized already",
            hint: "nothing is left to do",
            measure: ("initialized", "not initialized"),
        }

        /// Any other command was proposed before the mesh was initialized.
        MeshNotInitialized => {
            code: "unavailable",
            retryable: true,
            detail: "the mesh is not initialized yet",
            hint: "wait for the first leader; `mesh status` shows when there is one",
            measure: ("not initialized", "initialized"),
        }

        /// The only active cluster cannot be demoted.
        LastActiveCluster {
            /// The cluster.
            cluster: ClusterId,
        } => {
            code: "last_active_cluster",
            detail: format!("cluster `{cluster}` is the only active one: without it the mesh takes no mutations"),
            hint: "promote another cluster: that demotes this one in the same step",
            measure: ("0 other active clusters", 1),
        }

        /// The cluster does not replicate from the active one, so it has no state to continue from.
        ReplicationNotConfigured {
            /// The cluster.
            cluster: ClusterId,
        } => {
            code: "replication_not_configured",
            detail: format!(
                "cluster `{cluster}` is not known to follow the active one, so it would go on with nothing"
            ),
            hint: format!(
                "set up replication first: set its endpoints with `mesh clusters apply {cluster}`, then \
                 wait until `mesh clusters get {cluster}` shows it ready"
            ),
            measure: ("unknown", "ready"),
        }

        /// The command does not allow this transition of the cluster's phase.
        ClusterTransition {
            /// The cluster.
            cluster: ClusterId,
            /// Its current phase.
            from: ClusterPhase,
            /// The requested phase.
            to: ClusterPhase,
        } => {
            code: "cluster_transition",
            detail: format!(
                "cluster `{cluster}` is {}, and does not become {} in this way",
                from.as_str(),
                to.as_str()
            ),
            hint: match to {
                ClusterPhase::Active => format!("`mesh clusters promote {cluster} --confirm {cluster}`"),
                ClusterPhase::Passive | ClusterPhase::Draining | ClusterPhase::Maintenance => {
                    "`apply` moves a cluster between passive and maintenance only".to_owned()
                }
            },
            measure: {
                let leads = match to {
                    ClusterPhase::Active => "passive",
                    ClusterPhase::Passive => "active, passive or maintenance",
                    ClusterPhase::Maintenance => "passive or maintenance",
                    ClusterPhase::Draining => "draining",
                };
                (from.as_str(), leads)
            },
        }

        /// The command needs a higher feature level.
        FeatureLevelTooLow {
            /// The required level.
            needed: u32,
            /// The level that is in force.
            current: u32,
        } => {
            code: "feature_level_too_low",
            detail: format!("this takes feature level {needed}; the mesh is at {current}"),
            hint: "run the newer program on every node, then `mesh upgrade finalize`",
            measure: (current, needed),
        }

        /// The requested feature level is unknown.
        FeatureLevelUnknown {
            /// The requested level.
            asked: u32,
            /// The level that is in force.
            current: u32,
            /// The highest known level.
            known: u32,
        } => {
            code: "feature_level_unknown",
            detail: format!(
                "feature level {asked}: the mesh is at {current}, and the newest program knows up to {known}"
            ),
            hint: "`mesh upgrade status` shows the feature level that each node supports",
            measure: (asked, format!("{current} to {known}")),
        }

        /// The history is still needed to respond to retries.
        HistoryInUse {
            /// The requested oldest revision.
            to: Revision,
            /// Its age, in ms of mesh time.
            age_ms: u64,
            /// The minimum age, in ms of mesh time.
            needed_ms: u64,
        } => {
            code: "history_in_use",
            detail: format!(
                "revision {to} is {age_ms} ms old; for {needed_ms} ms a retry may have to be answered from it"
            ),
            hint: "name an older revision, or wait; `mesh config get retention.idempotency_key` shows for how long",
            measure: (format!("{age_ms} ms"), format!("{needed_ms} ms")),
        }
    } };
}
