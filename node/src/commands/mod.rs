//! The subcommands of `meshkit-node`. Each has its own options, and `production` runs a node for `--config` and `join`.
//!
//! Only `args` and `program` import this module.

pub mod backup;
mod backup_job;
pub mod certs;
mod context;
pub mod dev;
mod epoch_floor;
pub mod join;
pub mod kubernetes;
mod lease_pause;
mod mesh;
pub(crate) mod paths;
pub(crate) mod printing;
pub(crate) mod production;
pub mod recover;
mod regions_file;
pub mod restore;
pub mod setup;
pub mod witness;
