//! Runs a [`Member`] in a deterministic simulation, which has neither threads nor the system's randomness.

use std::{path::Path, sync::Arc, time::Duration};

use futures::future::BoxFuture;
use proto::v1::JoinPeerRequest;

use super::{
    Join, Member,
    registrar::{Admission, ProvingRegistrar, Registrar},
};
use crate::{
    Client, Error, Result,
    context::Environment,
    exit_proof::{Holder, SimulatedProof},
    peer::Wire,
};

/// The parts of a joined peer's process that a simulation replaces.
pub trait Simulator: Send + Sync + 'static {
    /// Returns a uniformly random number.
    fn random(&self) -> u32;
    /// Runs a call of the [`Duty`](crate::peer::Duty) in place of a thread. The call may panic.
    fn spawn(&self, call: Box<dyn FnOnce() + Send>);
    /// Returns the wire that the peer uses after a join, so that faults can hit single calls.
    fn wrap(&self, wire: Arc<dyn Wire>) -> Arc<dyn Wire>;
    /// Receives the process's exit proof, to free its lock when the process ends.
    fn keep_proof(&self, proof: SimulatedProof);
}

impl Join {
    /// Joins through `client`, with the simulator's threads and randomness. The exit proof goes into `run_dir`.
    ///
    /// # Errors
    /// As [`Peer::join`](crate::Peer::join).
    pub async fn simulate(mut self, client: Client, run_dir: &Path, simulator: Arc<dyn Simulator>) -> Result<Member> {
        self.request.nonce.fill_with(|| simulator.random() as u8);
        let environment = Environment::default();
        let holder = Holder::new(
            client.clone(),
            &self.request,
            self.restart_wait,
            Some(run_dir),
            &environment,
        );
        let mut holder = holder.ok_or_else(|| Error::invalid("cannot keep an exit proof", "name another folder"))?;
        holder.starts_sentinel = false;
        let holder = Arc::new(holder);
        simulator.keep_proof(SimulatedProof(Arc::clone(&holder)));
        let registrar = Arc::new(SimulatedRegistrar {
            real: ProvingRegistrar { client, holder },
            simulator: Arc::clone(&simulator),
        });
        let spawn = move |call| {
            simulator.spawn(call);
            Ok(())
        };
        self.join_with(registrar, &environment, spawn).await
    }
}

struct SimulatedRegistrar {
    real: ProvingRegistrar,
    simulator: Arc<dyn Simulator>,
}

impl Registrar for SimulatedRegistrar {
    fn join(&self, request: JoinPeerRequest, within: Duration) -> BoxFuture<'_, Result<Admission>> {
        Box::pin(async move {
            let mut admission = self.real.join(request, within).await?;
            admission.wire = self.simulator.wrap(admission.wire);
            Ok(admission)
        })
    }

    fn jitter(&self, pause: Duration) -> Duration {
        pause - pause / 2 * self.simulator.random() / u32::MAX
    }
}
