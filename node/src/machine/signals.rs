//! Signal handling.

use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::exit::{Exit, Failure};

fn install_handler(kind: SignalKind) -> Result<Signal, Failure> {
    signal(kind).map_err(|error| Failure::new(Exit::Failed, format!("cannot install a signal handler: {error}")))
}

/// SIGTERM and SIGINT: stop.
#[derive(Debug)]
pub struct Stop {
    term: Signal,
    int: Signal,
}

impl Stop {
    /// Installs the handlers for both signals.
    ///
    /// # Errors
    /// A handler cannot be installed.
    pub fn listen() -> Result<Self, Failure> {
        Ok(Self {
            term: install_handler(SignalKind::terminate())?,
            int: install_handler(SignalKind::interrupt())?,
        })
    }

    /// Resolves when either signal arrives.
    pub async fn received(&mut self) {
        tokio::select! {
            _ = self.term.recv() => {}
            _ = self.int.recv() => {}
        }
    }
}

/// SIGHUP: reload files.
#[derive(Debug)]
pub struct Reload(Signal);

impl Reload {
    /// Installs the handler.
    ///
    /// # Errors
    /// The handler cannot be installed.
    pub fn listen() -> Result<Self, Failure> {
        install_handler(SignalKind::hangup()).map(Self)
    }

    /// Resolves when the next signal arrives.
    pub async fn received(&mut self) {
        self.0.recv().await;
    }
}
