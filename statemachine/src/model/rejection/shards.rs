//! Rejections about namespaces, shards and moves.
//!
//! This section is released: do not add, remove or reorder entries or fields.

macro_rules! shards {
    ($($earlier:tt)*) => { rejections! { $($earlier)*
        /// An operation works on the namespace.
        NamespaceBusy {
            /// The namespace.
            namespace: NamespaceId,
            /// Its phase.
            phase: NamespacePhase,
            /// The operation.
            operation: Option<OperationId>,
        } => {
            code: "namespace_busy",
            detail: {
                let by = operation
                    .as_ref()
                    .map(|id| format!(" by operation `{id}`"))
                    .unwrap_or_default();
                format!("namespace `{namespace}` is {}{by}", phase.as_str())
            },
            hint: match operation {
                Some(id) => {
                    format!("wait for it (`mesh operations get {id}`), or cancel it (`mesh operations cancel {id}`)")
                }
                None => format!("`mesh namespaces get {namespace}` shows its progress"),
            },
            measure: (phase.as_str(), "active"),
        }

        /// Shards of the namespace are served.
        NamespaceInUse {
            /// The namespace.
            namespace: NamespaceId,
            /// The number of shards that are not disabled.
            served: u64,
        } => {
            code: "namespace_in_use",
            detail: format!("{served} shards of namespace `{namespace}` are not disabled"),
            hint: format!(
                "run `mesh shards disable {namespace} --all` first, or add `--force --confirm {namespace}` to \
                 delete them while they are served"
            ),
            measure: (served, 0),
        }

        /// The shard's status does not allow the action.
        ShardTransition {
            /// The shard.
            shard: ShardId,
            /// Its status.
            status: ShardStatus,
            /// The requested action.
            action: String,
        } => {
            code: "shard_transition",
            detail: format!("shard `{shard}` is {}: no {action} from there", status.as_str()),
            hint: match status {
                ShardStatus::Moving => format!("wait until it has moved, or `mesh shards cancel-move {shard}`"),
                ShardStatus::Paused => format!("`mesh shards resume {shard}` first"),
                ShardStatus::Disabled => format!("`mesh shards enable {shard}` first"),
                ShardStatus::Active => format!("`mesh shards get {shard}` shows its status"),
            },
            measure: (status.as_str(), "a status that leads there"),
        }

        /// The peer owns the shard already.
        ShardThere {
            /// The shard.
            shard: ShardId,
            /// The peer.
            peer: PeerId,
        } => {
            code: "shard_there",
            detail: format!("shard `{shard}` is owned by `{peer}` already"),
            hint: "nothing is left to do, or name another peer",
            measure: (format!("owned by {peer}"), "somebody else"),
        }

        /// The peer does not accept shards of the namespace.
        TargetUnfit {
            /// The peer.
            peer: PeerId,
            /// The reason why it is not eligible.
            why: String,
        } => {
            code: "target_unfit",
            detail: format!("peer `{peer}` is not given the shard: it is {why}"),
            hint: format!(
                "`mesh namespaces get` shows the namespace's selector, `mesh peers get {peer}` the peer's status, \
                 and `mesh shards simulate` the eligible targets"
            ),
            measure: (why, "takes shards"),
        }

        /// The move is at another step, or has ended.
        MoveOver {
            /// The shard.
            shard: ShardId,
            /// The revision at which the move began.
            begun: Revision,
            /// The step that the caller named.
            step: MoveStep,
        } => {
            code: "move_over",
            detail: match begun {
                Revision(0) => format!("shard `{shard}` is not on its way"),
                _ => format!(
                    "shard `{shard}` is not at step {} of the move that began at revision {begun}",
                    step.as_str()
                ),
            },
            hint: format!("read the shard again: `mesh shards get {shard}`"),
            measure: match begun {
                Revision(0) => ("no move", "a move".to_owned()),
                _ => ("another move or step", format!("move {begun}, {}", step.as_str())),
            },
        }

        /// The step of the move waits for another peer.
        NotWaitedFor {
            /// The shard.
            shard: ShardId,
            /// The peer that acknowledged.
            peer: PeerId,
            /// The peer that must acknowledge, or a placeholder if the shard has no owner.
            waits_for: String,
        } => {
            code: "not_waited_for",
            detail: format!("the move of shard `{shard}` waits for `{waits_for}`, not for `{peer}`"),
            hint: format!("read the shard again: `mesh shards get {shard}`"),
            measure: (peer, waits_for),
        }

        /// The shard has another fencing token.
        StaleToken {
            /// The shard.
            shard: ShardId,
            /// The token that the caller sent.
            token: FencingToken,
            /// The shard's current token.
            current: FencingToken,
        } => {
            code: "stale_token",
            detail: format!("shard `{shard}` has the token {current}, not {token}"),
            hint: format!("read the shard again: `mesh shards get {shard}`"),
            measure: (token, current),
        }

        /// The shard count of a namespace cannot be changed.
        ShardCountFixed {
            /// The namespace.
            namespace: NamespaceId,
            /// The current count.
            shards: u32,
            /// The requested count.
            asked: u32,
        } => {
            code: "shard_count_fixed",
            detail: format!(
                "namespace `{namespace}` has {shards} shards; {asked} would put its keys into other shards"
            ),
            hint: "create another namespace with the desired number of shards, and migrate the keys",
            measure: (asked, shards),
        }

        /// More shards would move than the policy allows.
        MovesTooMany {
            /// The namespace.
            namespace: NamespaceId,
            /// The share that would move avoidably, in tenths of a percent.
            measured: u32,
            /// The maximum, in tenths of a percent.
            limit: u32,
        } => {
            code: "moves_too_many",
            detail: format!(
                "{} of the shards of namespace `{namespace}` would move beyond what has to; {} may",
                percent(*measured),
                percent(*limit)
            ),
            hint: format!(
                "`mesh shards simulate --namespace {namespace}` shows what would move; allow it with `--max-moved`, \
                 or raise the policy's ceiling"
            ),
            measure: (percent(*measured), percent(*limit)),
        }
    } };
}
