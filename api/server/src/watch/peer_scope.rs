//! Confines a peer without `mesh.observe` to its own shards.
//!
//! Checking the request's filters is enough: a resume token supplies a position and never a selection.

use proto::v1::WatchShardsRequest;

use super::{request::decode, subject::Subject};
use crate::{Error, call::Call, core::Core};

/// Returns the subject as the caller may see it. `message` is the request that the subject was read from.
///
/// # Errors
/// `scope_missing`, which is audited, if a peer asks for more than its own shards.
pub(super) fn confine(core: &Core, call: &Call, subject: Subject, message: &[u8]) -> Result<Subject, Error> {
    let Err(mut error) = call.principal.require(call.method.scope) else {
        return Ok(subject);
    };
    if let Some(peer) = &call.principal.peer
        && call.method.name == "WatchShards"
    {
        let request: WatchShardsRequest = decode(message)?;
        let names_itself = request.peer == peer.as_str() || request.owner == peer.as_str();
        // Endpoint changes are sent for all owners, regardless of the filters.
        if names_itself && !request.follow_endpoints {
            return Ok(subject.without_audit_fields());
        }
        error = error.hint(format!(
            "`mesh.peer` covers only the peer's own shards: set `peer={peer}` and leave out `followEndpoints`"
        ));
    }
    core.note_refusal(call.audit_source(), &call.method.action, String::new(), &error);
    Err(error)
}
