//! The part that a mode has in a run: it describes the process, and hears of its fate.

use std::fs::File;

use agent_keeper::{Confinement, Output};
use agent_relay::Guard;
use agent_store::KeyFolder;
use api_client::shards::Token;
use http::HeaderValue;
use tokio::time::Instant;

use crate::machine::{Failure, Outcome, RunId};

/// A kind of subject. Except for `prepare`, no method may block.
pub(crate) trait Role: Send + Sync + Sized + 'static {
    type Subject: Ord + Clone + Send + Sync + 'static;

    const CHECKS: Checks;

    /// Gathers all that a process needs. It may be cancelled at any point.
    fn prepare(&self, subject: &Self::Subject, run: RunId) -> impl Future<Output = Result<Job, Failure>> + Send;

    /// Returns false once this peer no longer serves a subject. Its process has then not failed, but lost its keys.
    fn is_served(&self, subject: &Self::Subject) -> bool;

    /// Notes that a process takes requests at an address, or does its work. The result is dropped after its exit.
    fn on_healthy(&self, _subject: &Self::Subject, _address: Option<&str>) -> Option<Guard> {
        None
    }

    /// Notes the time since which a process has answered nothing, or with `None` that it answers again.
    fn on_stall(&self, _subject: &Self::Subject, _since: Option<Instant>) {}

    /// Notes that a process has run long enough to end a series of failures.
    fn on_stable(&self, _subject: &Self::Subject) {}

    /// Notes that a process has ended with all its descendants, or that a run has had none. The next run has not begun.
    fn on_exit(&self, _subject: &Self::Subject, _code: Option<u8>) {}

    /// Notes the end of a run, before those that wait for it go on.
    fn on_end(&self, _outcome: &Outcome<Self::Subject>) {}
}

/// The times at which the driver checks the health of a running process.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Checks {
    Always,
    /// An idle process then costs no processor time.
    WhileBusy,
    /// The mode does, because it has steps of its own before a sick process stops.
    Never,
}

/// The place at which a process takes requests.
#[derive(Default)]
pub(crate) enum Listening {
    #[default]
    Nowhere,
    /// The driver chooses a port, and writes it in place of `{port}`.
    OnOwnPort,
    /// A host and a port.
    At(String),
}

/// The facts about its subject that a process gets, and the things that must last as long as it does.
#[derive(Default)]
pub(crate) struct Job {
    /// Texts in the command, and their replacements.
    pub placeholders: Vec<(&'static str, String)>,
    pub variables: Vec<(&'static str, String)>,
    /// The variables of the agent that the process must not inherit.
    pub hidden_variables: Vec<String>,
    pub output: Output,
    pub confinement: Option<Confinement>,
    pub listening: Listening,
    /// The token under which it starts.
    pub token: Option<Token>,
    /// Present if it has another fence than its shard.
    pub fence: Option<HeaderValue>,
    /// The exit proof, which must wait for the process.
    pub proof: Option<File>,
    /// Present if its output must wait until its changes are stored.
    pub folder: Option<KeyFolder>,
    pub guards: Vec<Guard>,
}
