//! Watches see every change once and in order.

mod browser;
mod mesh_watch;
mod partition;
mod read_only;
mod streams;
