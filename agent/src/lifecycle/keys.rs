//! Prepares the processes of single keys: their confinement, and the store of `--store`.

use std::{env, path::PathBuf, sync::Arc};

use agent_relay::{Followed, Namespace};
use agent_store::{Binding, ErrorKind, Settings, Store, User};
use agent_supervisor::{KeySettings, Storage, placeholder, run_under_keeper};
use api_client::{Client, Error, Result};
use futures::FutureExt as _;
use proto::v1::BindStoreRequest;
use tokio::runtime::Handle;
use tonic::Code;

use crate::{
    confinement::hidden_paths,
    options::{AgentOptions, Allowance},
    threads::run_on,
};

pub(super) struct PreparedKeys {
    pub settings: KeySettings,
    /// Present if the exit proofs need another folder than the usual one.
    pub proof_folder: Option<PathBuf>,
}

pub(super) async fn prepare(
    client: &Client,
    options: &AgentOptions,
    namespace: &Namespace,
    followed: &Followed,
    process_runtime: &Handle,
) -> Result<PreparedKeys> {
    if options.store.is_none() && !options.command_has(placeholder::KEY) {
        tracing::warn!(
            "the command has no {{key}}: unless it reads MESH_KEY_NAME, the processes of all keys share their files"
        );
    }
    let is_confined = decide_confinement(options)?;

    let mut storage = None;
    if let Some(url) = &options.store {
        let settings = store_settings(url, namespace, options)?;
        let namespace = namespace.clone();
        let opened = Storage::open(settings, move || namespace.has_overlap());
        storage = Some(run_on(process_runtime, opened).await.map_err(store_error)?);
    }

    // A hidden folder in `/tmp`, the usual place of the proofs, would keep the processes from creating files there.
    let mut hidden = None;
    let mut proof_folder = None;
    if is_confined {
        let state = state_folder(options)?;
        let mut paths = hidden_paths(client, &options.routing.tls.options(), &state, options.store.as_deref());
        let proofs = options.state_dir.clone().or_else(|| folder_in("MESH_RUN_DIR"));
        paths.extend(proofs.clone());
        hidden = Some(paths);
        proof_folder = proofs.or(Some(state));
    }

    let allows_overlap = options.allows(Allowance::TwoProcesses);
    let namespace = namespace.clone();
    let settings = KeySettings {
        max_keys: options.max_keys.into(),
        idle: options.idle,
        storage,
        hidden_paths: hidden,
        is_secret: Box::new(followed.secret_keys(options.routing.no_key.into())),
        refuses_moves: Box::new(move || namespace.has_overlap() && !allows_overlap),
    };
    Ok(PreparedKeys { settings, proof_folder })
}

/// Returns true if the keys' processes are confined. Under `--store`, an unconfined one could read and change all keys.
fn decide_confinement(options: &AgentOptions) -> Result<bool> {
    if options.allows(Allowance::Unconfined) {
        return Ok(false);
    }

    let Err(error) = agent_keeper::check_confinement() else {
        return Ok(true);
    };
    if options.store.is_some() {
        return Err(Error::invalid(error.detail, error.hint));
    }
    tracing::warn!(
        why = error.detail,
        "the keys' processes can read the agent's files, and signal each other"
    );
    Ok(false)
}

/// Call it on the lease's thread, which must keep the connections to the mesh.
fn store_settings(url: &str, namespace: &Namespace, options: &AgentOptions) -> Result<Settings> {
    let lease_runtime = Handle::current();
    let bound = namespace.clone();
    let bind_on_lease_thread = move |store| {
        let runtime = lease_runtime.clone();
        let call = bind(bound.clone(), store);
        async move { run_on(&runtime, call).await }.boxed()
    };

    Ok(Settings {
        store: Store::open_or_create(url).map_err(store_error)?,
        user: User {
            namespace: namespace.name.clone(),
            created_ms: namespace.created_ms,
        },
        bind: Arc::new(bind_on_lease_thread),
        folder: state_folder(options)?.join("folders").join(&namespace.name),
        excluded: options.exclude.clone(),
        expected: options.sqlite.clone(),
        history: options.history,
        patience: options.routing.hold,
        run_program: Arc::new(|command, folder| run_under_keeper(command, folder).boxed()),
    })
}

/// Gives a store's error the code that `mesh` shows for its kind.
#[must_use]
pub fn store_error(error: agent_store::Error) -> Error {
    let (code, status) = match error.kind() {
        ErrorKind::Invalid => return Error::invalid(error.detail(), error.hint()),
        ErrorKind::NotFound => ("not_found", Code::NotFound),
        ErrorKind::Damaged => ("backup_damaged", Code::DataLoss),
        ErrorKind::Store | ErrorKind::Local | ErrorKind::Ended => ("unavailable", Code::Unavailable),
    };
    Error::local(code, status, error.detail(), error.hint())
}

/// Returns the first folder that a variable names.
fn folder_in(variable: &str) -> Option<PathBuf> {
    let first = env::split_paths(&env::var_os(variable)?).next()?;
    (!first.as_os_str().is_empty()).then_some(first)
}

/// The folders need a disk, which `/tmp` and a unit's `/run` often are not.
fn state_folder(options: &AgentOptions) -> Result<PathBuf> {
    (options.state_dir.clone())
        .or_else(|| folder_in("STATE_DIRECTORY").or_else(|| folder_in("MESH_RUN_DIR")))
        .or_else(|| Some(env::home_dir()?.join(".local/state/meshkit")))
        .ok_or_else(|| Error::invalid("cannot find a place for the agent's files", "name one with --state-dir"))
}

async fn bind(namespace: Namespace, store: String) -> agent_store::Result<Binding> {
    let request = BindStoreRequest {
        id: namespace.name.clone(),
        store,
        ..BindStoreRequest::default()
    };
    match namespace.current_client().bind_store(request).await {
        Ok(bound) => Ok(Binding {
            store: bound.message.store,
            lineage: Some(bound.message.lineage),
        }),
        // The nodes have not been upgraded yet.
        Err(error) if error.status() == Code::Unimplemented => Ok(Binding::default()),
        Err(error) => {
            let detail = format!("cannot ask the mesh for the namespace's store: {}", error.detail());
            Err(agent_store::Error::new(ErrorKind::Store, detail, error.hint()))
        }
    }
}
