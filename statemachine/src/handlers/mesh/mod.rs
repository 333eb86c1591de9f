//! Commands for the mesh as a whole: its creation, settings, history, feature level and nodes.

mod change_nodes;
mod compact_archived_history;
mod compact_history;
mod create_secret;
mod finalize_upgrade;
mod init_mesh;
mod record_unwatched;
pub(super) mod restore_mesh;
pub(super) mod set_config;
