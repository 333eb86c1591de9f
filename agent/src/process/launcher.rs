//! One run of the command for a shard or a key: its start, and its end.

use std::{
    env, io,
    num::NonZero,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU8, Ordering},
    },
    thread::available_parallelism,
    time::Duration,
};

use agent_keeper::{Child, Program};
use agent_relay::custody::Custody;
use agent_store::{Gate, is_credential_variable};
use api_client::peer::{Lease, Member};
use futures::FutureExt as _;
use statemachine_rules::backoff::Backoff;
use tokio::{
    sync::{Semaphore, SemaphorePermit, SetOnce},
    time::{Instant, timeout},
};

use super::{leases::LeasedChildren, pool::StopOrders, ports::Port, unsaved::describe_failed_stop, upstream::Upstream};
use crate::options::{AgentOptions, PORT_PLACEHOLDER};

/// A process that fails twice without running for this long is failing.
pub(super) const STABLE_AFTER: Duration = Duration::from_secs(15);
/// The first and the longest pause before a process that has failed is started again.
pub(super) const RESTART_DELAY: Backoff = Backoff::from_secs(1, 16);
/// A process that takes longer to start lets the next one begin.
pub(super) const START_TURN_MAX: Duration = Duration::from_secs(1);

/// The parts that all processes of a [pool](super::pool) share.
pub(crate) struct Launcher {
    pub(super) options: Arc<AgentOptions>,
    pub(super) custody: Arc<Custody>,
    /// Shards may start before the join has returned.
    pub member: SetOnce<Member>,
    /// Limits the servers that start at once.
    pub(super) turns: Semaphore,
    leased: OnceLock<Arc<LeasedChildren>>,
    /// The highest exit code of the processes whose stop has failed since the hand-over began.
    pub(super) failure_code: AtomicU8,
}

/// The facts about a shard or a key that its process gets.
#[derive(Clone)]
pub(super) struct Job {
    pub member: Member,
    /// Texts in the command, and their replacements.
    pub placeholders: Vec<(&'static str, String)>,
    pub variables: Vec<(&'static str, String)>,
    pub needs_lease: bool,
    /// Present if its output must wait until its changes are stored.
    pub gate: Option<Gate>,
    /// Present if it has another fence than its shard.
    pub fence: Option<http::HeaderValue>,
}

/// The parts of a run that exist so far. Its start can be cancelled at any point.
#[derive(Default)]
pub(super) struct Run {
    pub child: Option<Child>,
    /// Present if it takes requests.
    upstream: Option<Arc<Upstream>>,
    /// True from the time at which it may have changes to save.
    has_served: bool,
}

impl Launcher {
    pub fn new(options: &Arc<AgentOptions>, custody: &Arc<Custody>) -> Arc<Self> {
        Arc::new(Self {
            options: Arc::clone(options),
            custody: Arc::clone(custody),
            member: SetOnce::new(),
            turns: Semaphore::new(available_parallelism().map_or(1, NonZero::get)),
            leased: OnceLock::new(),
            failure_code: AtomicU8::new(0),
        })
    }

    /// Returns the agent's exit code after its hand-over.
    pub fn exit_code(&self) -> u8 {
        self.failure_code.load(Ordering::Relaxed)
    }

    pub(super) fn leased(&self, member: &Member) -> &LeasedChildren {
        self.leased.get_or_init(|| LeasedChildren::new(member.serving()))
    }

    /// Starts a process that takes no requests.
    pub(super) fn start_worker(&self, job: &Job, run: &mut Run) -> Result<Child, String> {
        run.has_served = true;
        self.launch(job, run, None).map_err(describe_unstarted)
    }

    /// Starts a process on a port of its own, and waits until it is healthy.
    pub(super) async fn start_server(
        &self,
        job: &Job,
        run: &mut Run,
        turn: Option<SemaphorePermit<'_>>,
    ) -> Result<(Child, Arc<Upstream>), String> {
        // Each run tries another port, since closed connections can block the last one.
        let port = Port::reserve(&format!("{:?}", Instant::now())).map_err(describe_unstarted)?;
        let number = port.number;
        let upstream = Arc::clone(run.upstream.insert(Upstream::on_port(port, job, &self.options.health)));
        let child = self.launch(job, run, Some(number)).map_err(describe_unstarted)?;

        let started = upstream.started(&child).shared();
        timeout(START_TURN_MAX, started.clone()).await.ok();
        drop(turn);
        started.await?;
        run.has_served = true;
        Ok((child, upstream))
    }

    fn launch(&self, job: &Job, run: &mut Run, port: Option<u16>) -> io::Result<Child> {
        let port = port.map(|port| (PORT_PLACEHOLDER, port.to_string()));
        let mut command = self.options.command.clone();
        for (placeholder, text) in job.placeholders.iter().chain(&port) {
            command
                .iter_mut()
                .for_each(|word| *word = word.replace(placeholder, text));
        }

        let variables = job.variables.iter();
        let program = Program {
            command,
            variables: variables
                .map(|(name, value)| ((*name).to_owned(), value.clone()))
                .collect(),
            hidden_variables: self.hidden_variables(),
            output: None,
        };
        let child = run.child.insert(Child::new(&program)?).clone();
        let proof = job.member.exit_proof();
        if job.needs_lease {
            self.leased(&job.member).run(&child, proof.as_ref())?;
        } else {
            child.run_until(None, proof.as_ref())?;
        }
        Ok(child)
    }

    /// The credentials of the store would let one key's process read and change all keys.
    fn hidden_variables(&self) -> Vec<String> {
        if self.options.store.is_none() {
            return Vec::new();
        }
        let names = env::vars_os().filter_map(|(name, _)| name.into_string().ok());
        names.filter(|name| is_credential_variable(name)).collect()
    }

    /// Ends a run with the grace of its stop, which may still fall to zero.
    ///
    /// Returns the reason why it may have lost changes, as a sentence about `process`.
    pub(super) async fn stop(&self, run: &Run, orders: &mut StopOrders, process: &str) -> Option<String> {
        let child = run.child.as_ref().filter(|child| child.exit_code().is_none())?;
        let grace = orders.grace().await;
        let code = tokio::select! {
            code = child.stop(grace) => code,
            () = orders.until_kill() => child.stop(Duration::ZERO).await,
        };
        if !run.has_served {
            return None;
        }

        if !grace.is_zero() {
            let why = describe_failed_stop(process, grace, code)?;
            self.failure_code.fetch_max(code, Ordering::Relaxed);
            return Some(why);
        }
        // The end of the lease shows as an outage, and a worker acknowledges nothing.
        let has_lease = matches!(self.member.get()?.serving().lease(), Lease::Held { .. });
        (has_lease && run.upstream.is_some())
            .then(|| format!("{process} was killed without SIGTERM, because another peer may own its keys already"))
    }
}

impl Run {
    /// Kills the process, and waits for its end.
    pub async fn kill(&self) {
        if let Some(child) = &self.child {
            child.stop(Duration::ZERO).await;
        }
    }
}

fn describe_unstarted(error: io::Error) -> String {
    format!("cannot start it: {error}")
}
