//! The steps that an agent takes in every mode: it checks its flags against the namespace, joins, serves and hands over.

use std::{net::SocketAddr, sync::Arc};

use agent_keeper::signals::next_stop;
use agent_relay::{
    Backends, Followed, Listener, Namespace, Relay, Role, Server, Signals,
    custody::{Custody, Limits},
};
use agent_supervisor::{Context, Settings};
use api_client::{
    Client, Result,
    peer::{Drain, Join, Member},
};
use futures::{StreamExt as _, stream};
use proto::v1::RequestRules;
use statemachine_rules::requests::Rules;
use tokio::{runtime::Handle, time::Instant};

use super::{
    bind, keeper_error,
    keys::{self, PreparedKeys},
    peer::{describe_peer, endpoint, log_first_lease, own_address, report_failed_start},
    set_up,
    shared::choose_port,
};
use crate::{
    admin::Admin,
    log,
    mode::{Mode, NamespaceKind},
    options::{AgentOptions, Allowance},
    threads::{self, run_on},
};

pub(super) struct Agent {
    pub options: AgentOptions,
    mode: Mode,
    pub client: Client,
    /// The rules to join with; `None` without `--listen`.
    rules: Option<RequestRules>,
    pub namespace: Namespace,
    custody: Arc<Custody>,
    pub context: Arc<Context>,
    pub admin: Arc<Admin>,
    pub process_runtime: Handle,
}

/// The listener and the relay of an agent that has not joined yet.
pub(super) struct Entrance {
    pub listener: Listener,
    pub relay: Relay,
}

/// The parts that need the namespace.
struct Prepared {
    /// Only an agent that takes requests follows its namespace's rules.
    followed: Option<Followed>,
    /// Present under `--per-key`.
    keys: Option<PreparedKeys>,
}

/// Runs `mesh agent` until it gets a signal or its service ends. Returns the service's exit code.
///
/// It takes over this process's children and signals, and keeps the lease on the caller's thread.
///
/// # Errors
/// A flag is wrong, the service does not become healthy, or the peer cannot join or fails.
pub async fn run_agent(client: Client, mut options: AgentOptions) -> Result<u8> {
    let _log = log::start();
    let process_runtime = threads::start("processes")?;
    let supervised = run_on(&process_runtime, async { agent_keeper::supervise() });
    supervised.await.map_err(keeper_error)?;
    let mut signals = Signals::from_stream(stream::repeat(()).then(|()| next_stop()).boxed());

    let admin = set_up(&options.routing, Some(&options.service), options.namespace())?;
    let listener = options
        .listen
        .map(|address| bind(address, &options.routing))
        .transpose()?;
    let connected = connect(&client, &options, listener.as_ref(), &process_runtime);
    let Some((namespace, prepared)) = signals.or(connected).await.transpose()? else {
        return Ok(0);
    };

    let mode = Mode::of(&options);
    let _port = match mode {
        Mode::Shared { .. } => choose_port(&mut options)?,
        Mode::PerKey | Mode::PerShard | Mode::Workers => None,
    };
    let limits = Limits {
        drain: options.routing.drain(),
        settle: options.settle,
        exits_first: mode.exits_first(),
    };
    let custody = Custody::new(&namespace.name, namespace.is_exclusive, limits);
    let settings = Settings {
        command: options.command.clone(),
        save: options.routing.time_to_save(),
        health: options.health.settings(),
        checks_listener: !options.allows(Allowance::AnyListener),
        shards: mode.shard_filter(&options),
    };
    let mut agent = Agent {
        rules: prepared.followed.as_ref().map(Followed::rules_for_join),
        context: Context::new(settings, Arc::clone(&custody), process_runtime.clone()),
        options,
        mode,
        client,
        namespace,
        custody,
        admin,
        process_runtime,
    };

    let entrance = listener
        .zip(prepared.followed)
        .map(|(listener, followed)| agent.entrance(listener, followed))
        .transpose()?;
    let result = match (mode, entrance, prepared.keys) {
        (Mode::PerShard | Mode::Workers, entrance, _) => agent.run_per_shard(entrance, &mut signals).await,
        (Mode::PerKey, Some(entrance), Some(keys)) => agent.run_per_key(entrance, keys, &mut signals).await,
        (Mode::Shared { .. }, Some(entrance), _) => agent.run_shared(entrance, &mut signals).await,
        (Mode::PerKey | Mode::Shared { .. }, ..) => unreachable!("the flags allow this mode only with --listen"),
    };
    agent.admin.reporter.flush().await;
    result
}

/// Waits for the mesh, and checks the flags against the namespace.
async fn connect(
    client: &Client,
    options: &AgentOptions,
    listener: Option<&Listener>,
    process_runtime: &Handle,
) -> Result<(Namespace, Prepared)> {
    let own_rules = options.routing.own_rules()?;
    let namespace = Namespace::connect(client, options.namespace()).await?;

    let prepared = prepare(client, options, &namespace, own_rules, process_runtime).await;
    if let Err(error) = &prepared
        && let Some(own) = listener.and_then(|listener| own_address(client, listener.address).ok())
    {
        report_failed_start(describe_peer(client, options, own), error.detail()).await;
    }
    Ok((namespace, prepared?))
}

async fn prepare(
    client: &Client,
    options: &AgentOptions,
    namespace: &Namespace,
    own_rules: Rules,
    process_runtime: &Handle,
) -> Result<Prepared> {
    let mode = Mode::of(options);
    let kind = NamespaceKind {
        is_exclusive: namespace.is_exclusive,
        is_elastic: namespace.is_elastic,
        has_overlap: namespace.has_overlap(),
        has_store: namespace.has_store,
    };
    namespace.check_service(&options.service)?;
    mode.check(options, &kind)?;
    if mode == Mode::Workers {
        return Ok(Prepared {
            followed: None,
            keys: None,
        });
    }

    if kind.has_overlap && mode.exits_first() {
        tracing::warn!(
            "the namespace's hand-off is `overlap`, so a move kills the service without SIGTERM: it must save before it responds"
        );
    }
    let followed = namespace.follow(own_rules, Role::Peer).await?;
    let keys = match mode {
        Mode::PerKey => Some(keys::prepare(client, options, namespace, &followed, process_runtime).await?),
        Mode::PerShard | Mode::Workers | Mode::Shared { .. } => None,
    };
    Ok(Prepared {
        followed: Some(followed),
        keys,
    })
}

impl Agent {
    fn entrance(&self, listener: Listener, followed: Followed) -> Result<Entrance> {
        let routing = &self.options.routing;
        let settings = agent_relay::Settings {
            preflight: self.mode.preflight(),
            requests_max: self.options.max_requests.get(),
            refused_path: self.options.hooks_path().map(str::to_owned),
            ..routing.settings()
        };

        let peers = agent_relay::Client::new(&routing.tls.options())?;
        let reporter = Arc::clone(&self.admin.reporter);
        let relay = Relay::new(settings, &self.namespace, followed, peers, reporter);
        Ok(Entrance { listener, relay })
    }

    pub(super) fn describe_peer(&self, own: SocketAddr) -> Join {
        let join = describe_peer(&self.client, &self.options, own);
        match &self.rules {
            Some(rules) => join.request_rules(self.options.namespace(), rules.clone()),
            None => join,
        }
    }

    pub(super) async fn join(&self, join: Join) -> Result<Member> {
        let member = join.await?;
        self.context.on_join(&member);
        self.admin
            .reporter
            .on_join(member.id(), member.serving(), Arc::clone(&self.custody));

        tracing::info!(peer = member.id(), service = self.options.service, "joined");
        tokio::spawn(log_first_lease(member.serving(), self.options.lease));
        Ok(member)
    }

    /// Begins to take requests.
    pub(super) fn accept(
        &self,
        Entrance { listener, relay }: Entrance,
        own: SocketAddr,
        member: &Member,
        backends: Arc<dyn Backends>,
    ) -> (Arc<Relay>, Server) {
        let relay = relay.with_peer(member.clone(), endpoint(&self.options, own), Arc::clone(&self.custody));
        let relay = Arc::new(relay.with_backends(backends));
        self.admin.relay.get_or_init(|| Arc::clone(&relay));

        let server = relay.serve(listener);
        (relay, server)
    }

    /// Serves until a signal comes or the peer fails. A second signal ends the hand-over.
    pub(super) async fn serve_and_hand_over(
        &self,
        member: &Member,
        drain: &dyn Drain,
        server: Option<&Server>,
        signals: &mut Signals,
    ) -> Result<()> {
        let serve = async {
            // A deploy stops the next instance once this one is ready, and its shards should come here.
            member.placeable().await;
            self.admin.set_ready(true);
            member.wait().await
        };
        let failed = signals.or(serve).await;
        self.admin.set_ready(false);
        if let Some(result) = failed {
            return result;
        }
        self.hand_over(member, drain, server, signals).await
    }

    /// Gives the peer's shards to others, unless a further signal comes.
    pub(super) async fn hand_over(
        &self,
        member: &Member,
        drain: &dyn Drain,
        server: Option<&Server>,
        signals: &mut Signals,
    ) -> Result<()> {
        tracing::info!("handing the shards over");
        server.inspect(|server| server.dismiss_http2());

        let stop = async {
            // An overlapping move waits for no save, so the mesh learns of this stop only after the processes have exited.
            let mut _gate = None;
            if self.namespace.has_overlap() && self.mode.exits_first() {
                drain.on_hand_over(Instant::now() + self.options.routing.stop_timeout());
                _gate = Some(drain.before_leave().await);
            }
            member.stop().await
        };
        signals.or(stop).await.unwrap_or(Ok(()))
    }
}
