//! `mesh` against real nodes.

mod apply;
mod client_files;
mod commands;
mod filters;
mod typed_input;
mod waits;
