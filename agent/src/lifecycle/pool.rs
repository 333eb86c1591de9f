//! The life of an agent with a process for each key or each shard. The peer joins first, because its processes need its shards.

use std::{sync::Arc, time::SystemTime};

use agent_keeper::foreign;
use agent_relay::Signals;
use agent_supervisor::{PerKey, PerShard, Pool, PoolDrain, Port, Reason};
use api_client::{
    Error, Result,
    peer::{Drain as _, Report},
};

use super::{
    agent::{Agent, Entrance},
    keeper_error,
    keys::PreparedKeys,
    linger,
    peer::own_address,
};
use crate::{keys, threads::run_on};

impl Agent {
    pub(super) async fn run_per_shard(&self, entrance: Option<Entrance>, signals: &mut Signals) -> Result<u8> {
        let pool = PerShard::new(&self.context, entrance.is_some());
        self.run_pool(pool, entrance, |_| {}, signals).await
    }

    pub(super) async fn run_per_key(
        &mut self,
        entrance: Entrance,
        prepared: PreparedKeys,
        signals: &mut Signals,
    ) -> Result<u8> {
        self.options.state_dir = prepared.proof_folder.or(self.options.state_dir.take());
        let pool = PerKey::new(&self.context, prepared.settings, &self.admin.reporter);
        self.admin.keys.get_or_init(|| Arc::clone(&pool));
        let entrance = Entrance {
            relay: keys::attach(entrance.relay, Arc::clone(&pool)),
            ..entrance
        };

        let failing = Arc::clone(&pool);
        let add_failures = move |report: &mut Report| keys::add_failures(report, &failing);
        self.run_pool(pool, Some(entrance), add_failures, signals).await
    }

    /// `complete` adds to each heartbeat's report.
    async fn run_pool(
        &self,
        pool: Arc<dyn Pool>,
        entrance: Option<Entrance>,
        complete: impl Fn(&mut Report) + Send + Sync + 'static,
        signals: &mut Signals,
    ) -> Result<u8> {
        let mut _port = None;
        let address = match &entrance {
            Some(entrance) => entrance.listener.address,
            None => ([0, 0, 0, 0], _port.insert(self.reserve_endpoint()?).number).into(),
        };
        let own = own_address(&self.client, address)?;

        let reporting = Arc::clone(&pool);
        let join = self.describe_peer(own).reports(move || {
            let mut report = Report {
                telemetry: reporting.telemetry(),
                ..Report::default()
            };
            complete(&mut report);
            report
        });
        let drain = PoolDrain::new(&self.context, Arc::clone(&pool));
        let joined = self.join(join.listener(pool.clone()).drain(drain.clone()));
        let Some(member) = signals.or(joined).await.transpose()? else {
            return Ok(0);
        };

        let routed = entrance.map(|entrance| self.accept(entrance, own, &member, pool.clone()));
        let server = routed.as_ref().map(|(_, server)| server);
        let result = tokio::select! {
            refusal = run_on(&self.process_runtime, foreign::until_refused(|| false)) => {
                self.admin.set_ready(false);
                // The peer keeps its lease until all processes have ended, however long that takes.
                let _gate = drain.before_leave().await;
                member.abort().await;
                Err(keeper_error(refusal))
            }
            handed_over = self.serve_and_hand_over(&member, &*drain, server, signals) => handed_over,
        };

        // Processes are left only if the peer has failed, or a second signal has ended the hand-over.
        pool.stop_processes(None, Reason::Lost).await;
        if let Some((relay, server)) = routed {
            signals.or(linger(&server, &relay, &self.options.routing)).await;
        }
        result.map(|()| self.context.exit_code())
    }

    /// Returns a port for a peer without requests, whose name derives from it. Under `--restart-wait`, a successor gets it again.
    fn reserve_endpoint(&self) -> Result<Port> {
        let seed = match self.options.restart_wait.is_zero() {
            true => format!("{:?}", SystemTime::now()),
            false => self.namespace.name.clone(),
        };
        Port::reserve(&seed).map_err(|error| Error::invalid(format!("cannot choose an endpoint: {error}"), ""))
    }
}
