//! Commands for the mesh as a whole: its creation, settings, history, feature level and nodes.

mod change_nodes;
mod compact_history;
mod finalize_upgrade;
mod init_mesh;
pub(super) mod restore_mesh;
pub(super) mod set_config;
