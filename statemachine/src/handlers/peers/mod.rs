//! Commands that change a peer's record.

mod cordon_peer;
mod deregister_peer;
pub(super) mod observe_peers;
mod patch_peer;
mod register_peer;
mod uncordon_peer;
