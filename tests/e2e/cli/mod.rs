//! `mesh` against real nodes.

mod client_files;
mod commands;
mod filters;
mod typed_input;
