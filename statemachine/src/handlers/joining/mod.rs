//! Commands for peers that register themselves (docs/adr/0021-joining-and-ownership.md).

mod create_namespace;
mod fence;
mod forget;
mod join;
mod leave;
mod report_unsaved;
