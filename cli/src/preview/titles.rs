//! Plain titles for the checks of a dry run.
//!
//! A check's `rule` is its only key in JSON, so the server cannot reword it. Tables show these titles instead.

use proto::v1::preview::Check;

/// Returns the title of a check. Most rules are their own title.
pub(super) fn title_of(check: &Check) -> &str {
    match (check.code.as_str(), check.rule.as_str()) {
        (_, "the mesh is at the feature level that it takes") => "the mesh has the required feature level",
        (_, "the mesh is at the revision that was named") => "the mesh is at the expected revision",
        (_, "the record is as it was seen") => "the record has the expected ETag",
        (_, "there is no such record yet") => "the record does not exist yet",
        (_, "every field has its form") => "every field is valid",
        (_, "the operation runs") => "the operation is running",
        (_, "the cluster's state leads to the one asked for") => "the cluster's state allows the change",
        (_, "the revision is there") => "the revision exists",
        (_, "no retry may have to be answered from what goes") => "no retry can still need the compacted history",
        (_, "there is such a request") => "the request exists",
        ("approval_finished", _) => "the request is still undecided",
        (_, "it has not run out") => "the request has not expired",
        (_, "it would do what it was asked to") => "the request's effects are unchanged",
        (_, "another person asked for it") => "the approver is not the requester",
        (_, "the caller holds the scope that deciding it takes") => "the caller has the scope to decide the request",
        (_, "the caller has not agreed to it yet") => "the caller has not approved the request yet",
        (_, "a peer that was never heard serves nothing of its own accord") => {
            "a target that sends no heartbeats is not prepared first"
        }
        (_, "shards that are paused or disabled are waited for") => "the drain waits for paused and disabled shards",
        (_, "no operation works on the namespace") => "no operation is running on the namespace",
        (_, "it keeps its number of shards") => "the number of shards is unchanged",
        (_, "no more shards move, beyond what has to, than may") => "avoidable moves stay within the limit",
        (_, "the shard's status leads to the one asked for") => "the shard's status allows the change",
        ("shard_there", _) => "the target does not own the shard yet",
        (_, "the token is the shard's own") => "the fencing token is current",
        (_, "the programs know the feature level") => "the nodes support the feature level",
        (_, rule) => rule,
    }
}
