//! Rejections about elastic namespaces, added with feature level 4.

macro_rules! elastic {
    ($($earlier:tt)*) => { rejections! { $($earlier)*
        /// The process cannot serve ranges, and its service has only elastic namespaces.
        ClientTooOld {
            /// The service.
            service: ServiceId,
        } => {
            code: "client_too_old",
            detail: format!("cannot join service `{service}`: its namespaces are elastic, and need an SDK of 0.3.0 or later"),
            hint: "upgrade the SDK or the agent to 0.3.0 or later; your own client must set `acceptsRanges`",
            measure: ("fixed shards only", "accepts ranges"),
        }

        /// The process cannot serve ranges, and would inherit shards of an elastic namespace with the name.
        NameHoldsRanges {
            /// The name.
            peer: PeerId,
        } => {
            code: "name_in_use",
            detail: format!("cannot join as `{peer}`: the name holds elastic shards, which need an SDK of 0.3.0 or later"),
            hint: "wait until the shards have moved to other peers, or upgrade the SDK or the agent",
            measure: ("holds elastic shards", "holds none"),
        }

        /// The namespace has a fixed number of shards.
        NamespaceNotElastic {
            /// The namespace.
            namespace: NamespaceId,
        } => {
            code: "namespace_not_elastic",
            detail: format!("cannot split, merge or add readers in namespace `{namespace}`: its number of shards is fixed"),
            hint: "create an elastic namespace with `--service` and without `--shards`, and migrate the keys",
            measure: ("fixed", "elastic"),
        }

        /// Shards have changed between the planning of a command and its commit.
        ShardsChanged {
            /// Their namespace.
            namespace: NamespaceId,
        } => {
            code: "shards_changed",
            detail: format!("cannot change shards of namespace `{namespace}`: they changed after the request was planned"),
            hint: format!("check them with `mesh shards list --namespace {namespace}`, and send a new request"),
            measure: ("changed", "unchanged"),
        }

        /// The shard's owner is not alive, or must give its shards away.
        OwnerNotReady {
            /// The shard.
            shard: ShardId,
            /// Its owner.
            peer: PeerId,
            /// The owner's health or status.
            why: String,
        } => {
            code: "owner_not_ready",
            detail: format!("cannot split or merge shard `{shard}`: its owner `{peer}` is {why}"),
            hint: format!("wait until the owner is alive or the shard has moved; `mesh peers get {peer}` shows its state"),
            measure: (why, "alive"),
        }

        /// The ranges of two shards do not touch.
        ShardsNotAdjacent {
            /// One shard.
            left: ShardId,
            /// The other shard.
            right: ShardId,
        } => {
            code: "shards_not_adjacent",
            detail: format!("cannot merge shards `{left}` and `{right}`: their ranges are not adjacent"),
            hint: format!("`mesh shards list --namespace {}` shows the ranges; numbers do not show neighbours", left.namespace),
            measure: ("apart", "adjacent"),
        }

        /// Two shards have different owners.
        OwnersDiffer {
            /// One shard.
            left: ShardId,
            /// The other shard.
            right: ShardId,
        } => {
            code: "owners_differ",
            detail: format!("cannot merge shards `{left}` and `{right}`: they have different owners"),
            hint: "move one of them to the other's owner with `mesh shards move`, then merge them",
            measure: ("2 owners", "1 owner"),
        }

        /// The shard has readers.
        ShardHasReaders {
            /// The shard.
            shard: ShardId,
        } => {
            code: "shard_has_readers",
            detail: format!("cannot merge shard `{shard}`: it has readers"),
            hint: format!(
                "wait until its load has fallen, or run `mesh namespaces policy {} --readers-max 0`",
                shard.namespace
            ),
            measure: ("has readers", "no readers"),
        }
    } };
}
