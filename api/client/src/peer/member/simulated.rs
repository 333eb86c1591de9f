//! Runs a [`Member`] in a deterministic simulation, which has neither threads nor the system's randomness.

use std::{sync::Arc, time::Duration};

use futures::future::BoxFuture;
use proto::v1::JoinPeerRequest;
use secrecy::SecretString;

use super::{
    Join, Member,
    registrar::{Admission, Registrar},
};
use crate::{Client, Result, context::Environment, peer::Wire};

/// The parts of a joined peer's process that a simulation replaces.
pub trait Simulator: Send + Sync + 'static {
    /// Returns a uniformly random number.
    fn random(&self) -> u32;
    /// Runs a call of the [`Duty`](crate::peer::Duty) in place of a thread. The call may panic.
    fn spawn(&self, call: Box<dyn FnOnce() + Send>);
    /// Returns the wire that the peer uses after a join, so that faults can hit single calls.
    fn wrap(&self, wire: Arc<dyn Wire>) -> Arc<dyn Wire>;
    /// Receives the peer's secret after a join, in place of a proof file.
    fn keep_secret(&self, secret: SecretString);
}

impl Join {
    /// Joins through `client`, with the simulator's threads and randomness.
    ///
    /// # Errors
    /// As [`Peer::join`](crate::Peer::join).
    pub async fn simulate(mut self, client: Client, simulator: Arc<dyn Simulator>) -> Result<Member> {
        self.request.nonce.fill_with(|| simulator.random() as u8);
        let registrar = Arc::new(SimulatedRegistrar {
            client,
            simulator: Arc::clone(&simulator),
        });
        let spawn = move |call| {
            simulator.spawn(call);
            Ok(())
        };
        self.join_with(registrar, &Environment::default(), spawn).await
    }
}

struct SimulatedRegistrar {
    client: Client,
    simulator: Arc<dyn Simulator>,
}

impl Registrar for SimulatedRegistrar {
    fn join(&self, request: JoinPeerRequest, within: Duration) -> BoxFuture<'_, Result<Admission>> {
        Box::pin(async move {
            let mut admission = Registrar::join(&self.client, request, within).await?;
            self.simulator.keep_secret(admission.secret.clone());
            admission.wire = self.simulator.wrap(admission.wire);
            Ok(admission)
        })
    }

    fn jitter(&self, pause: Duration) -> Duration {
        pause - pause / 2 * self.simulator.random() / u32::MAX
    }
}
