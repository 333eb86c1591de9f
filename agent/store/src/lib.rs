//! Folders that follow their key from machine to machine, through an object store. ADR 0046 has the reasons.
//!
//! One rule keeps every acknowledged write: before output leaves, the store has a state of the folder that a power cut
//! after that output could have left.
//!
//! - `capture` takes such snapshots, and `gate` holds output back until the `syncer` has stored one.
//! - `run` has the rules by which two owners of a key cannot undo each other's writes. Start there.
//! - `tree` is a folder's state, `piece` its stored form, and `layout` names the `objects`.
//! - `history` finds a state, `restore` makes a folder of it, and `prune` deletes what is older than the `period`.
//! - `folders` is the interface for an agent, and [`operator`] that for `mesh databases`.
//!
//! This crate must not parse a service's files, and knows of the mesh only a [`Claim`] and a [`Bind`].

mod buffer;
mod cache;
mod capture;
mod errand;
mod error;
mod folders;
#[cfg(test)]
mod fuzz;
mod gate;
mod history;
mod housekeeping;
mod identity;
mod key_folder;
mod layout;
mod legacy;
mod names;
mod objects;
pub mod operator;
mod orders;
mod outgoing;
mod period;
mod piece;
mod prune;
mod restore;
mod run;
#[cfg(test)]
mod simulation;
mod syncer;
mod tree;
mod withheld;

pub use self::{
    capture::Processes,
    error::{Error, ErrorKind, Result},
    folders::{Folders, Settings},
    gate::Gate,
    identity::{Bind, Binding, User},
    key_folder::KeyFolder,
    legacy::{OUTPUT_FILE, RunProgram},
    names::{FileName, KeyName},
    objects::{Store, is_credential_variable},
    run::Claim,
    syncer::OnSync,
    withheld::Withheld,
};

/// Runs work on the disk, or long work of the processor, on another thread, so that the runtime goes on serving requests.
async fn off_runtime<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    // Threads would make the simulation's order of steps depend on more than its seed.
    if cfg!(test) {
        return work();
    }
    match tokio::task::spawn_blocking(work).await {
        Ok(result) => result,
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        // The runtime is ending, and drops the caller.
        Err(_) => std::future::pending().await,
    }
}
