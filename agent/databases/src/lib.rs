//! SQLite databases that follow their key from machine to machine, through an object store. ADR 0046 has the reasons.
//!
//! Start with `run`, which has the six rules by which no acknowledged write is lost. `gate` holds the service's output
//! back until its commits are stored. `folder` is the local side, and lets `litestream` copy and restore.
//! `layout` names the objects of a `store`, and [`operator`] has the work of `mesh databases`.
//!
//! This crate must never open a service's database with SQLite, and knows of the mesh only a [`Claim`].

mod address;
mod errors;
mod folder;
mod gate;
mod home;
mod key;
mod layout;
mod listing;
mod litestream;
mod names;
pub mod operator;
mod profile;
mod programs;
mod run;
mod sqlite;
mod store;
mod syncer;
mod users;
mod withheld;

pub use self::{
    address::is_credential_variable,
    gate::Gate,
    key::{Databases, KeyDatabases, Settings},
    names::{FileName, KeyName},
    programs::{OUTPUT_FILE, Program, Programs},
    run::Claim,
    store::Store,
    syncer::OnSync,
    users::User,
    withheld::Withheld,
};
