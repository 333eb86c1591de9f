//! The task of one run. It tells the machine what happens to the process, and does to it what the machine orders.

use std::{future::pending, io, sync::Arc, time::Duration};

use agent_keeper::{Child, Program, signals::stop_signal};
use agent_store::{ErrorKind, KeyFolder};
use futures::FutureExt as _;
use libc::{SIGINT, SIGTERM};
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};

use super::{Checks, Job, Listening, Progress, Role, Server, Supervisor};
use crate::{
    context::placeholder,
    health::Sickness,
    machine::{Exit, Failure, FailureKind, Reason, RunId},
    ports::Port,
};

/// The interval at which the health checks of a busy process ask if they are still needed.
const CHECKS_REVIEWED_EVERY: Duration = Duration::from_secs(1);

/// The machine's latest order for a run. Each one replaces those before it here.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Order {
    Wait,
    Launch,
    Terminate { pace: Duration, at_least: Duration },
    Kill,
    Abandon,
}

impl Order {
    pub fn is_stop(&self) -> bool {
        !matches!(self, Self::Wait | Self::Launch)
    }
}

struct Task<R: Role> {
    supervisor: Arc<Supervisor<R>>,
    run: RunId,
    subject: R::Subject,
    orders: watch::Receiver<Order>,
}

/// The parts of a run that exist so far. Its start can be cancelled at any point.
#[derive(Default)]
struct Parts {
    job: Job,
    child: Option<Child>,
    /// It reserves the process's port.
    server: Option<Arc<Server>>,
}

pub(super) async fn perform<R: Role>(
    supervisor: Arc<Supervisor<R>>,
    run: RunId,
    subject: R::Subject,
    orders: watch::Receiver<Order>,
) {
    let task = Task {
        supervisor,
        run,
        subject,
        orders,
    };

    let mut parts = Parts::default();
    let served = tokio::select! {
        biased;
        () = task.until_order(Order::is_stop) => Ok(()),
        served = task.serve(&mut parts) => served,
    };
    if let Err(failure) = served {
        task.fail(failure);
    }

    let exit = match &parts.child {
        Some(child) => Some(task.until_exit(child).await),
        None => None,
    };
    task.supervisor.apply(|state, now| state.machine.exited(now, run, exit));

    let unstored = match parts.job.folder.take() {
        Some(folder) => task.store_last_changes(folder).await,
        None => None,
    };
    let last_lines = parts.child.as_ref().map(Child::last_lines).unwrap_or_default();
    drop(parts);

    task.supervisor.role.on_exit(&task.subject, exit.map(|exit| exit.code));
    task.supervisor
        .apply(|state, now| state.machine.ended(now, run, last_lines, unstored));
}

impl<R: Role> Task<R> {
    async fn until_order(&self, is_wanted: fn(&Order) -> bool) {
        let is_found = self.orders.clone().wait_for(is_wanted).await.is_ok();
        assert!(is_found, "a run has ended before its task");
    }

    fn fail(&self, failure: Failure) {
        let is_served = self.supervisor.role.is_served(&self.subject);
        self.supervisor.apply(|state, now| match is_served {
            true => state.machine.failed(now, self.run, failure),
            false => state.machine.stop_run(now, self.run, Reason::Lost),
        });
    }

    /// Starts the process, and watches it. Returns `Ok` if it exits by itself.
    async fn serve(&self, parts: &mut Parts) -> Result<(), Failure> {
        let supervisor = &self.supervisor;
        parts.job = supervisor.role.prepare(&self.subject, self.run).await?;
        supervisor.apply(|state, now| {
            state.link(self.run).token = parts.job.token;
            state.machine.prepared(now, self.run);
        });

        self.until_order(|order| *order == Order::Launch).await;
        let child = self.launch(parts).await.map_err(|error| {
            let why = format!("cannot start it: {error}");
            Failure::new(FailureKind::Other, why)
        })?;

        tokio::select! {
            biased;
            _ = child.exited() => Ok(()),
            failure = self.watch(&child, parts) => Err(failure),
        }
    }

    async fn launch(&self, parts: &mut Parts) -> io::Result<Child> {
        let settings = &self.supervisor.context.settings;
        let job = &mut parts.job;
        parts.server = match &job.listening {
            Listening::Nowhere => None,
            Listening::At(address) => Some(Server::new(address.clone(), None, job)),
            Listening::OnOwnPort => {
                // Each run tries another port, since closed connections can block the last one.
                let port = Port::reserve(&format!("{:?}", Instant::now()))?;
                job.placeholders.push((placeholder::PORT, port.number.to_string()));
                Some(Server::new(format!("127.0.0.1:{}", port.number), Some(port), job))
            }
        };

        let fill = |word: &String| {
            let placeholders = job.placeholders.iter();
            placeholders.fold(word.clone(), |word, (name, text)| word.replace(name, text))
        };
        let program = Program {
            command: settings.command.iter().map(fill).collect(),
            variables: Vec::from_iter(job.variables.drain(..).map(|(name, value)| (name.to_owned(), value))),
            hidden_variables: std::mem::take(&mut job.hidden_variables),
            output: std::mem::take(&mut job.output),
            confinement: job.confinement.take(),
        };
        let child = parts.child.insert(Child::spawn(&program).await?).clone();

        let needs_lease = self.supervisor.apply(|state, _| {
            state.link(self.run).child = Some(child.clone());
            state.machine.run(self.run).is_none_or(|run| run.needs_lease)
        });
        let proof = job.proof.take();
        if needs_lease {
            self.supervisor.leased.run(&child, proof.as_ref())?;
        } else {
            child.run_until(None, proof.as_ref())?;
        }
        Ok(child)
    }

    /// Lets a started process serve, and returns the reason why it cannot go on.
    async fn watch(&self, child: &Child, parts: &mut Parts) -> Failure {
        if let Err(failure) = self.until_ready(child, parts).await {
            return failure;
        }

        let address = parts.server.as_ref().map(|server| server.way.address.as_str());
        parts
            .job
            .guards
            .extend(self.supervisor.role.on_healthy(&self.subject, address));
        self.supervisor.apply(|state, now| {
            state.machine.healthy(now, self.run);
            let link = state.link(self.run);
            link.server.clone_from(&parts.server);
            link.progress.send_replace(Progress::Healthy);
        });

        let folder_failure = async {
            match &mut parts.job.folder {
                Some(folder) => Failure::of_store(&folder.failure().await),
                None => pending().await,
            }
        };
        let sickness = async {
            match &parts.server {
                Some(server) => self.until_sick(server).await,
                None => pending().await,
            }
        };
        tokio::select! {
            failure = folder_failure => failure,
            Sickness { why, responds } = sickness => {
                Failure::new(if responds { FailureKind::Other } else { FailureKind::Hung }, why)
            }
        }
    }

    async fn until_ready(&self, child: &Child, parts: &mut Parts) -> Result<(), Failure> {
        let settings = &self.supervisor.context.settings;
        if let Some(server) = &parts.server {
            let healthy = server.until_healthy(&settings.health).await;
            healthy.map_err(|why| Failure::new(FailureKind::Other, why))?;

            if let Some(port) = server.port().filter(|_| settings.checks_listener) {
                let checked = child.check_listener(port).await;
                checked
                    .map_err(|error| Failure::new(FailureKind::Other, format!("{}; {}", error.detail, error.hint)))?;
            }
        }

        if let Some(folder) = &mut parts.job.folder {
            let begun = folder.begin_serving(child.processes()).await;
            begun.map_err(|error| Failure::of_store(&error))?;
        }
        Ok(())
    }

    async fn until_sick(&self, server: &Server) -> Sickness {
        let health = &self.supervisor.context.settings.health;
        let on_stall = |since| self.supervisor.role.on_stall(&self.subject, since);
        match R::CHECKS {
            Checks::Never => pending().await,
            Checks::Always => server.until_sick(health, &on_stall).await,
            Checks::WhileBusy => loop {
                tokio::select! {
                    // Boxed, so that an idle process costs less memory.
                    sickness = server.until_sick(health, &on_stall).boxed() => return sickness,
                    () = self.until_at_rest(server) => server.has_visit.notified().await,
                }
            },
        }
    }

    /// A process whose clients have given up is not at rest, because it may hang.
    async fn until_at_rest(&self, server: &Server) {
        loop {
            sleep(CHECKS_REVIEWED_EVERY).await;
            // A later visit must wake the checks again, and an earlier one must not.
            server.has_visit.notified().now_or_never();

            let state = self.supervisor.state.lock();
            let is_idle = state
                .machine
                .run(self.run)
                .is_some_and(|run| run.idle_since().is_some());
            if is_idle && !server.way.progress.owes_response() {
                return;
            }
        }
    }

    /// Passes the machine's orders on until the process has ended with all its descendants.
    async fn until_exit(&self, child: &Child) -> Exit {
        let mut orders = self.orders.clone();
        let obey = async {
            loop {
                let order = *orders.borrow_and_update();
                match order {
                    Order::Wait | Order::Launch => {}
                    Order::Terminate { pace, at_least } => child.terminate(pace, at_least),
                    Order::Kill | Order::Abandon => child.kill(),
                }
                let is_open = orders.changed().await.is_ok();
                assert!(is_open, "a run has ended before its process");
            }
        };
        let code = tokio::select! {
            biased;
            code = child.exited() => code,
            never = obey => never,
        };

        let signal = i32::from(code) - 128;
        Exit {
            code,
            is_by_stop_signal: [SIGTERM, SIGINT, stop_signal()].contains(&signal),
            is_past_deadline: child.has_passed_deadline(),
        }
    }

    /// Returns the reason why they are not stored.
    async fn store_last_changes(&self, folder: KeyFolder) -> Option<String> {
        let supervisor = Arc::clone(&self.supervisor);
        let has_served = supervisor.state.lock().machine.run(self.run)?.has_served();
        let drain = supervisor.context.custody.limits.drain;

        // A stop that the next owner does not wait for is abandoned, so only the lease can end this right.
        let is_awaited = Arc::new(move || supervisor.leased.is_lease_valid());
        tokio::select! {
            biased;
            () = self.until_order(|order| *order == Order::Abandon) => has_served.then(|| {
                "a key's changes after its last response may not be stored: its lease or its ownership has ended".to_owned()
            }),
            finished = folder.finish(drain, is_awaited) => finished.err().map(|error| explain(&error)),
        }
    }
}

impl Failure {
    pub(crate) fn of_store(error: &agent_store::Error) -> Self {
        let kind = match error.kind() {
            ErrorKind::Store => FailureKind::NoStore,
            _ => FailureKind::Other,
        };
        Self::new(kind, explain(error))
    }
}

/// Returns an error with its cure, as one text.
pub(crate) fn explain(error: &agent_store::Error) -> String {
    match error.hint() {
        "" => error.detail().to_owned(),
        hint => format!("{}; {hint}", error.detail()),
    }
}
