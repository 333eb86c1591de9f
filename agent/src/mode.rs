//! The way in which an agent runs its command, as its flags choose it.

use agent_relay::Preflight;
use agent_supervisor::{NUMBERS_CHANGE, ShardFilter, placeholder};
use api_client::{Error, Result};

use crate::options::{AgentOptions, Allowance, Cache, NoKey};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    /// One process for each key that has had a request lately.
    PerKey,
    /// One process for each owned shard, which gets that shard's requests.
    PerShard,
    /// One process for each owned shard, without requests.
    Workers,
    /// One process for all keys.
    Shared {
        /// The way in which it forgets a shard. It needs none under affinity ownership.
        cache: Option<Cache>,
        /// True if it is told when a shard comes or goes.
        is_told_of_shards: bool,
    },
}

/// The facts about a namespace that decide which modes can serve it.
pub(crate) struct NamespaceKind {
    pub is_exclusive: bool,
    pub is_elastic: bool,
    pub has_overlap: bool,
    pub has_store: bool,
}

/// A contradiction, and its cure.
type Objection = (&'static str, &'static str);

impl Mode {
    pub fn of(options: &AgentOptions) -> Self {
        match (options.per_key, options.per_shard, options.listen) {
            (true, ..) => Self::PerKey,
            (false, true, Some(_)) => Self::PerShard,
            (false, true, None) => Self::Workers,
            (false, false, _) => Self::Shared {
                cache: options.cache,
                is_told_of_shards: options.hooks.is_some() || options.shards_file.is_some(),
            },
        }
    }

    /// Returns true if a process exits before any shard that it has served leaves.
    pub fn exits_first(self) -> bool {
        match self {
            Self::PerKey | Self::PerShard | Self::Workers => true,
            Self::Shared {
                cache,
                is_told_of_shards,
            } => cache == Some(Cache::Restart) && !is_told_of_shards,
        }
    }

    pub fn preflight(self) -> Preflight {
        match self {
            Self::PerKey => Preflight::Refused,
            Self::PerShard | Self::Workers => Preflight::ByPath,
            Self::Shared { .. } => Preflight::Local,
        }
    }

    /// Returns the shards that the command can serve.
    pub fn shard_filter(self, options: &AgentOptions) -> ShardFilter {
        let has_number = options.command_has(placeholder::SHARD);
        let learns_namespace = match self {
            Self::PerKey | Self::PerShard => false,
            Self::Workers => options.command_has(placeholder::NAMESPACE) || !has_number,
            Self::Shared { is_told_of_shards, .. } => is_told_of_shards,
        };

        let takes_all = learns_namespace && options.namespace.is_none();
        ShardFilter {
            only_namespace: (!takes_all).then(|| options.namespace().to_owned()),
            needs_fixed_numbers: has_number && matches!(self, Self::PerShard | Self::Workers),
        }
    }

    /// Refuses flags that contradict each other or the namespace.
    pub fn check(self, options: &AgentOptions, namespace: &NamespaceKind) -> Result<()> {
        let objection = match self {
            Self::PerKey => object_to_routed_pool(options).or_else(|| object_to_keys(options, namespace)),
            Self::PerShard => object_to_routed_pool(options),
            Self::Workers => object_to_workers(options),
            Self::Shared { cache, .. } => object_to_shared(options, cache, namespace),
        };

        let has_changing_numbers = namespace.is_elastic && self.shard_filter(options).needs_fixed_numbers;
        let numbers_cure = "create the namespace with --shards, or let the command read MESH_RANGE";
        let objection = object_to_tls(options)
            .or_else(|| object_to_missing_store(options, namespace))
            .or(objection)
            .or(has_changing_numbers.then_some((NUMBERS_CHANGE, numbers_cure)));

        match objection {
            Some((why, hint)) => Err(Error::invalid(
                format!("cannot serve {}: {why}", options.namespace()),
                hint,
            )),
            None => Ok(()),
        }
    }
}

fn object_to_tls(options: &AgentOptions) -> Option<Objection> {
    let tls = &options.routing.tls;
    let is_half = options.listen.is_some() && tls.tls_cert.is_some() != tls.tls_ca.is_some();
    is_half.then_some((
        "agents need TLS both on their listeners and between them",
        "give --tls-cert, --tls-key and --tls-ca together",
    ))
}

fn object_to_missing_store(options: &AgentOptions, namespace: &NamespaceKind) -> Option<Objection> {
    (namespace.has_store && options.store.is_none()).then_some((
        "the data of its keys is in a store, and an agent without --store would serve them empty",
        "give --per-key with the --store of the other agents. To do without that store, stop them, and run \
         `mesh namespaces forget-store`",
    ))
}

fn object_to_shared(options: &AgentOptions, cache: Option<Cache>, namespace: &NamespaceKind) -> Option<Objection> {
    if namespace.is_exclusive && cache.is_none() {
        return Some((
            "--cache is missing, and a service that remembers a shard can lose updates",
            "give --per-key for a process for each key. For one shared process, give --cache none if it keeps nothing \
             between requests, or else token, hooks or restart",
        ));
    }
    if options
        .hooks_path()
        .is_some_and(|path| path.trim_matches('/').is_empty())
    {
        return Some((
            "clients could call the hooks, because no path sets them apart from the service's other requests",
            "give the hooks a path of their own, such as /mesh",
        ));
    }
    None
}

fn object_to_routed_pool(options: &AgentOptions) -> Option<Objection> {
    if !options.command_has(placeholder::PORT) {
        return Some((
            "the command has no {port}",
            "give each process its port, as in `-- env PORT={port} npm start`",
        ));
    }
    if options.routing.no_key == NoKey::Local {
        return Some((
            "a request without a key has no process under --per-shard or --per-key",
            "remove --no-key, or give --no-key mint",
        ));
    }
    None
}

fn object_to_workers(options: &AgentOptions) -> Option<Objection> {
    options.routing.has_key_rules().then_some((
        "--key has no effect without --listen",
        "add --listen to route requests to the shards' processes",
    ))
}

fn object_to_keys(options: &AgentOptions, namespace: &NamespaceKind) -> Option<Objection> {
    let has_store = options.store.is_some();
    let has_folder = options.command_has(placeholder::FOLDER);
    let has_two_processes = namespace.has_overlap || !namespace.is_exclusive;

    Some(if options.command_has(placeholder::SHARD) {
        (
            "the command has {shard}, but each process serves one key",
            "write {key} instead",
        )
    } else if has_store && !has_folder {
        (
            "the command has no {dir}, so its files would not follow their key",
            "let each process keep its files there, as in `-- env DATABASE={dir}/data.db npm start`",
        )
    } else if has_folder && !has_store {
        (
            "the command has {dir}, but no folder follows its key",
            "add --store, or write a folder with {key} on a shared disk",
        )
    } else if has_two_processes && has_store {
        (
            "under --store, two processes of a key would lose each other's writes",
            "use a namespace with exclusive ownership and the hand-off `exclusive`, which are the defaults",
        )
    } else if has_two_processes && !options.allows(Allowance::TwoProcesses) {
        (
            "a key could have two processes at once, because the namespace has affinity ownership or the hand-off `overlap`",
            "use a namespace with exclusive ownership and the hand-off `exclusive`, which are the defaults, \
             or give --allow two-processes",
        )
    } else {
        return None;
    })
}
