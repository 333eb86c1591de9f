//! The checks that a command must pass. A dry run shows the same checks that apply makes.
//!
//! A handler declares each rule with [`View::check`](crate::View::check). That function returns the rejection if the check failed, and
//! records the check during a preview. A commit records no checks.

/// A rule that commands must satisfy.
#[derive(Debug, PartialEq, Eq)]
pub struct Rule {
    /// The requirement in words: `the peer exists`.
    pub name: &'static str,
    /// The error code if the rule fails: `not_found`.
    pub code: &'static str,
}

/// One check that was made.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Check {
    /// The rule.
    pub rule: &'static Rule,
    /// The measured value, with its unit.
    pub measured: String,
    /// The limit that it was compared with, with its unit.
    pub limit: String,
    /// True if the check passed.
    pub passed: bool,
}

macro_rules! rules {
    ($($(#[$doc:meta])* $id:ident: $code:literal, $name:literal;)*) => {
        $($(#[$doc])* pub const $id: &Rule = &Rule { name: $name, code: $code };)*

        /// Every rule, for documentation tests.
        pub const RULES: &[&Rule] = &[$($id),*];
    };
}

// The names are published: they are the only key of a check in a dry run's JSON. Do not reword them.
rules! {
    /// `Handler::min_feature_level`.
    FEATURE_LEVEL_REACHED: "feature_level_too_low", "the mesh is at the feature level that it takes";
    /// `--if-revision`.
    REVISION_IS: "revision_mismatch", "the mesh is at the revision that was named";
    /// `If-Match`.
    ETAG_IS: "etag_mismatch", "the record is as it was seen";
    /// `tickets.actions`.
    TICKET_MATCHES: "ticket_required", "the request has a ticket of the required form";
    /// `If-None-Match: *`.
    RECORD_ABSENT: "already_exists", "there is no such record yet";
    /// The request's fields.
    FIELDS_VALID: "invalid_argument", "every field has its form";
    /// Peer commands.
    PEER_EXISTS: "not_found", "the peer exists";
    /// Cordon, uncordon, deregister.
    PEER_NOT_DRAINING: "peer_draining", "the peer is not being drained";
    /// Deregister.
    PEER_OWNS_NOTHING: "peer_owns_shards", "the peer owns nothing";
    /// Register.
    PEERS_BELOW_LIMIT: "resource_exhausted", "there is room for one more peer";
    /// Drain.
    OPERATIONS_BELOW_LIMIT: "resource_exhausted", "there is room for one more running operation";
    /// Drain.
    ACTIVE_PEERS_LEFT: "active_peers_low", "enough peers of the cluster stay active";
    /// Multi-peer drain.
    SOMETHING_SELECTED: "nothing_selected", "the selector selects peers that can be drained";
    /// Multi-peer drain.
    SELECTION_BELOW_LIMIT: "selection_too_large", "not too many peers are selected";
    /// Multi-peer drain.
    SELECTION_AS_EXPECTED: "selection_changed", "exactly the expected peers are selected";
    /// Operation commands.
    OPERATION_EXISTS: "not_found", "the operation exists";
    /// Cancel.
    OPERATION_RUNS: "operation_finished", "the operation runs";
    /// Cancel.
    OPERATION_REVERSIBLE: "namespace_busy", "the operation is not deleting a namespace";
    /// Approve.
    APPROVER_TOLD_APART: "approver_ambiguous", "the approver is provably another person";
    /// Cluster commands.
    CLUSTER_EXISTS: "not_found", "the cluster exists";
    /// Applying a cluster descriptor.
    CLUSTERS_BELOW_LIMIT: "resource_exhausted", "there is room for one more cluster";
    /// Cluster commands.
    ACTIVE_CLUSTER_LEFT: "last_active_cluster", "another cluster is active";
    /// Cluster commands.
    CLUSTER_STEP_ALLOWED: "cluster_transition", "the cluster's state leads to the one asked for";
    /// Promote.
    CLUSTER_FOLLOWS: "replication_not_configured", "the cluster follows the active one";
    /// Planned failover.
    CLUSTER_NOT_ACTIVE: "already_active", "the cluster is not the active one";
    /// Planned failover.
    CLUSTER_SEEDED: "cluster_not_ready", "the cluster is seeded";
    /// Planned failover.
    NO_FAILOVER_RUNS: "failover_in_progress", "no other failover is running";
    /// Any failover.
    TIMELINES_BELOW_LIMIT: "resource_exhausted", "there is room for one more timeline";
    /// Compact. Shown only if a cluster holds history.
    HISTORY_NOT_HELD: "history_held", "no passive cluster still needs the history";
    /// Config.
    SETTINGS_KNOWN: "invalid_argument", "every setting is known and within its range";
    /// Compact.
    REVISION_IS_THERE: "invalid_argument", "the revision is there";
    /// Compact.
    HISTORY_FREE: "history_in_use", "no retry may have to be answered from what goes";
    /// Beginning a browser session.
    SESSIONS_BELOW_LIMIT: "resource_exhausted", "there is room for one more session";
    /// Revoking credentials.
    REVOCATIONS_BELOW_LIMIT: "resource_exhausted", "there is room for one more revocation";
    /// Joining.
    SERVICE_EXISTS: "service_unknown", "a namespace belongs to the service";
    /// Joining.
    NAME_OF_SERVICE: "already_exists", "no registered peer and no other service has the name";
    /// Joining.
    NAME_FREE: "name_in_use", "no other process can hold a lease under the name";
    /// Joining.
    JOINED_BELOW_LIMIT: "join_limit", "the service has room for one more peer";
    /// Joining.
    CLIENT_SUPPORTED: "client_too_old", "the process can serve a namespace of the service";
    /// Joining with request rules.
    RULES_AGREE: "request_rules_differ", "the process reads requests as its namespace and its live peers do";
    /// Changing key rules.
    KEY_RULES_UNUSED: "key_rules_in_use", "no live peer may use other key rules";
    /// Changing key rules.
    KEY_RULES_KNOWN: "confirmation_required", "the key rules of all live peers are known, or the change is confirmed";
    /// Leaving.
    SECRET_IS_CURRENT: "unauthenticated", "the caller has the peer's current secret";
    /// Lifting a revocation.
    REVOCATION_EXISTS: "not_found", "the subject has a revocation";
    /// Deciding a request for approval.
    APPROVAL_EXISTS: "not_found", "there is such a request";
    /// Deciding a request for approval.
    APPROVAL_UNDECIDED: "approval_finished", "nobody has decided it yet";
    /// Deciding a request for approval.
    APPROVAL_IN_TIME: "approval_expired", "it has not run out";
    /// Deciding a request for approval.
    APPROVAL_FRESH: "approval_stale", "it would do what it was asked to";
    /// Approve.
    APPROVER_IS_ANOTHER: "approval_own", "another person asked for it";
    /// Deciding a request for approval.
    APPROVER_MAY: "scope_missing", "the caller holds the scope that deciding it takes";
    /// Approve.
    APPROVER_COUNTS: "approval_given", "the caller has not agreed to it yet";
    /// Drain.
    SHARDS_HAVE_A_PLACE: "no_eligible_peer", "another peer can take its shards";
    /// Move. Informational: shown if the target has never sent a heartbeat.
    SILENT_TARGET_NOTED: "target_unfit", "a peer that was never heard serves nothing of its own accord";
    /// Drain. Informational: shown if the peer has paused or disabled shards.
    HELD_SHARDS_NOTED: "peer_owns_shards", "shards that are paused or disabled are waited for";
    /// Namespace commands.
    NAMESPACE_EXISTS: "not_found", "the namespace exists";
    /// Create.
    NAMESPACES_BELOW_LIMIT: "resource_exhausted", "there is room for one more namespace";
    /// Create.
    SHARDS_BELOW_LIMIT: "resource_exhausted", "there is room for its shards";
    /// Delete.
    NAMESPACE_AT_REST: "namespace_busy", "no operation works on the namespace";
    /// Reshape.
    SHARD_COUNT_KEPT: "shard_count_fixed", "it keeps its number of shards";
    /// Reshape.
    MOVES_BELOW_CEILING: "moves_too_many", "no more shards move, beyond what has to, than may";
    /// Delete.
    NAMESPACE_UNUSED: "namespace_in_use", "every shard is disabled";
    /// Forgetting a store.
    STORE_UNUSED: "store_in_use", "no peer of the namespace's service runs";
    /// Shard commands.
    SHARD_EXISTS: "not_found", "the shard exists";
    /// Pause, resume, disable, enable.
    SHARD_STEP_ALLOWED: "shard_transition", "the shard's status leads to the one asked for";
    /// Move.
    SHARD_MOVABLE: "shard_transition", "the shard may be moved";
    /// Move.
    TARGET_IS_NOT_OWNER: "shard_there", "somebody else owns the shard";
    /// Move.
    TARGET_TAKES_SHARDS: "target_unfit", "the peer takes shards of the namespace";
    /// Move.
    MOVES_BELOW_LIMIT: "resource_exhausted", "there is room for one more move in the mesh";
    /// Move.
    MOVES_OF_NAMESPACE_BELOW_LIMIT: "resource_exhausted", "there is room for one more move of the namespace";
    /// Move.
    MOVES_OF_PEER_BELOW_LIMIT: "resource_exhausted", "there is room for one more move of the peer";
    /// Split, merge, readers.
    NAMESPACE_ELASTIC: "namespace_not_elastic", "the namespace is elastic";
    /// Split, merge, readers. A reshape shows it only if it fails.
    SHARDS_AS_PLANNED: "shards_changed", "the shards have not changed since the request was planned";
    /// Split, merge.
    SHARD_RESIZABLE: "shard_transition", "the shard is active";
    /// Split, merge.
    OWNER_READY: "owner_not_ready", "the owner is alive and not drained";
    /// Split, merge.
    NUMBERS_FREE: "resource_exhausted", "the namespace has enough free shard numbers";
    /// Merge.
    SHARDS_ADJACENT: "shards_not_adjacent", "the shards are neighbours";
    /// Merge.
    OWNER_SHARED: "owners_differ", "the shards have the same owner";
    /// Merge.
    SHARDS_UNREAD: "shard_has_readers", "the shards have no readers";
    /// Steps of a move.
    MOVE_AT_STEP: "move_over", "the move is at that step";
    /// Acknowledging.
    SENDER_IS_AWAITED: "not_waited_for", "the step waits for this peer";
    /// Acknowledging.
    TOKEN_IS_CURRENT: "stale_token", "the token is the shard's own";
    /// Plan commands.
    PLAN_EXISTS: "not_found", "the plan exists";
    /// Plan commands.
    PLAN_STEP_ALLOWED: "plan_transition", "the plan's state allows the request";
    /// Approving a plan.
    PLAN_FRESH: "plan_stale", "the plan has not expired, and its moves can still run";
    /// Starting a plan.
    NO_PLAN_EXECUTES: "plan_running", "no overlapping plan is executing";
    /// Creating a plan.
    PLANS_BELOW_LIMIT: "resource_exhausted", "there is room for one more pending plan";
    /// Rolling a plan back.
    PLAN_CAN_BE_UNDONE: "nothing_to_roll_back", "a shard that the plan moved can return";
    /// Finalize.
    FEATURE_LEVEL_KNOWN: "feature_level_unknown", "the programs know the feature level";
}
