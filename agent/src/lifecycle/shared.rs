//! The life of an agent with one shared process. The process is healthy before the peer joins, and its end is the agent's.

use std::{
    net::SocketAddr,
    sync::Arc,
    time::{Duration, SystemTime},
};

use agent_keeper::{foreign, signals::has_forwarded_within};
use agent_relay::Signals;
use agent_supervisor::{Departure, Ending, HookSettings, Port, Reason, Service, ServiceDuty, SharedSettings, Sickness};
use api_client::{
    Error, Result,
    peer::{Member, Report},
};
use tokio::time::{Instant, sleep, timeout};

use super::{
    agent::{Agent, Entrance},
    keeper_error, linger,
    peer::{own_address, report_failed_start},
};
use crate::{
    options::{AgentOptions, Cache, MARGIN},
    threads::run_on,
};

/// A command that is stopped after this long without having been healthy has failed to start. An orchestrator may lose
/// patience before `--start-timeout`.
const ABANDONED_START_MIN: Duration = Duration::from_secs(10);

/// Chooses the port of a service that has no `--upstream`. It is reserved until the result is dropped.
pub(super) fn choose_port(options: &mut AgentOptions) -> Result<Option<Port>> {
    if options.upstream.is_some() {
        return Ok(None);
    }

    let port = Port::reserve(&format!("{:?}", SystemTime::now())).map_err(|error| {
        let detail = format!("cannot choose a port for the service: {error}");
        Error::invalid(detail, "give the service a fixed port, and name it with --upstream")
    })?;
    tracing::info!(port = port.number, "chose a port for the service");
    options.use_port(port.number);
    Ok(Some(port))
}

fn settings(options: &AgentOptions) -> SharedSettings {
    let hooks = options.hooks.clone().map(|url| HookSettings {
        url,
        timeout: options.hook_timeout,
        has_resize: options.resize_hook,
    });
    SharedSettings {
        address: options.upstream.as_ref().map(ToString::to_string).unwrap_or_default(),
        forgets_by_restart: options.cache == Some(Cache::Restart),
        may_save_at_exit: matches!(options.cache, Some(Cache::Restart | Cache::Token)) && hooks.is_none(),
        hooks,
        shards_file: options.shards_file.clone(),
    }
}

impl Agent {
    pub(super) async fn run_shared(&self, entrance: Entrance, signals: &mut Signals) -> Result<u8> {
        let routing = &self.options.routing;
        let service = Service::new(&self.context, settings(&self.options));
        let own = own_address(&self.client, entrance.listener.address)?;
        let departure = Departure::new(Arc::clone(&service), self.namespace.router.clone());

        let began = Instant::now();
        let member = match signals.or(self.start_service(&service, &departure, own)).await {
            Some(Ok(member)) => member,
            Some(Err(error)) => {
                // No shard depends on this service, so the agent does not wait for a process that it cannot end.
                tokio::select! {
                    _ = service.stop(Reason::Awaited) => {}
                    () = sleep(MARGIN), if foreign::has_survivor() => {}
                }
                return Err(error);
            }
            None => {
                let waited = began.elapsed();
                if waited >= ABANDONED_START_MIN && !service.is_ready() {
                    let reason = format!("it was stopped after {}s, before it was healthy", waited.as_secs());
                    report_failed_start(self.describe_peer(own), &reason).await;
                }
                return Ok(service.stop(Reason::Awaited).await);
            }
        };

        let (relay, server) = self.accept(entrance, own, &member, service.clone());
        let watched = Arc::clone(&service);
        let refused = run_on(
            &self.process_runtime,
            foreign::until_refused(move || !watched.is_ready()),
        );
        let outcome = tokio::select! {
            biased;
            ending = service.ending() => Err(ending),
            refusal = refused => {
                self.admin.set_ready(false);
                // The peer keeps its lease for as long as this takes.
                service.stop(Reason::Awaited).await;
                Ok(Err(keeper_error(refusal)))
            }
            handed_over = self.serve_and_hand_over(&member, &departure, Some(&server), signals) => Ok(handed_over),
        };
        self.admin.set_ready(false);

        // Any signal can be an image's stop signal, as `SIGUSR1` is HAProxy's.
        let outcome = match outcome {
            Err(Ending::Exited(0)) if has_forwarded_within(routing.drain()) => {
                tracing::info!("the service has exited cleanly after a signal: stopping");
                service.stop(Reason::Awaited).await;
                Ok(self.hand_over(&member, &departure, Some(&server), signals).await)
            }
            outcome => outcome,
        };
        let (result, reason) = match outcome {
            Ok(Ok(())) => {
                signals.or(linger(&server, &relay, routing)).await;
                let code = service.stop(Reason::Awaited).await;
                member.abort().await;
                return Ok(code);
            }
            Ok(Err(error)) => (Err(error), Reason::Lost),
            Err(Ending::Exited(code)) => {
                tracing::error!(code, "the service has exited: giving its shards up");
                relay.note_ending(format!("has exited with code {code}"));
                member.mark_failed_because(&format!("its process has exited with code {code}"));
                (Ok(code), Reason::Lost)
            }
            Err(Ending::Sick(Sickness { why, responds })) => {
                tracing::error!(why, "the service is unhealthy: handing its shards over, and ending it");
                relay.note_ending("has failed its health checks".to_owned());
                member.mark_failed_because(&format!("it has failed its health checks: {why}"));
                if responds {
                    // The shards that remain after an error or the time limit are freed below.
                    timeout(routing.drain(), member.stop()).await.ok();
                }
                (Ok(1), if responds { Reason::Awaited } else { Reason::Hung })
            }
        };

        // Only the end of all its processes frees the shards.
        service.stop(reason).await;
        member.abort().await;
        signals.or(linger(&server, &relay, routing)).await;
        result
    }

    /// Starts the service, and joins for it.
    async fn start_service(&self, service: &Arc<Service>, departure: &Departure, own: SocketAddr) -> Result<Member> {
        let duty = ServiceDuty::new(Arc::clone(service))?;
        let started = async {
            service.start().await?;
            run_on(&self.process_runtime, foreign::check())
                .await
                .map_err(keeper_error)
        };
        if let Err(error) = started.await {
            report_failed_start(self.describe_peer(own), error.detail()).await;
            return Err(error);
        }

        let reporting = Arc::clone(service);
        let join = self.describe_peer(own).reports(move || Report {
            telemetry: reporting.telemetry(),
            ..Report::default()
        });
        let member = self
            .join(join.listener(Arc::new(duty)).drain(Arc::new(departure.clone())))
            .await?;
        service.on_join(&member);
        Ok(member)
    }
}
