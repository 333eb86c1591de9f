//! Opens the store of `--store` for a namespace.

use std::{env, path::PathBuf, sync::Arc};

use agent_relay::Namespace;
use agent_store::{Binding, ErrorKind, Settings, Store, User};
use api_client::{Error, Result};
use futures::FutureExt as _;
use proto::v1::BindStoreRequest;
use tonic::Code;

use crate::{
    options::AgentOptions,
    process::per_key::{Storage, run_under_keeper},
};

pub(super) async fn open_storage(namespace: &Namespace, options: &AgentOptions) -> Result<Option<Arc<Storage>>> {
    let Some(url) = &options.store else {
        return Ok(None);
    };
    if namespace.has_overlap() || !namespace.is_exclusive {
        return Err(Error::invalid(
            format!(
                "cannot serve {} with --store: two processes of a key would lose each other's writes",
                namespace.name
            ),
            "use a namespace with exclusive ownership and the hand-off `exclusive`, which are the defaults",
        ));
    }

    let (bound, followed) = (namespace.clone(), namespace.clone());
    let settings = Settings {
        store: Store::open_or_create(url).map_err(store_error)?,
        user: User {
            namespace: namespace.name.clone(),
            created_ms: namespace.created_ms,
        },
        bind: Arc::new(move |store| bind(bound.clone(), store).boxed()),
        folder: state_folder(options)?.join("folders").join(&namespace.name),
        excluded: options.exclude.clone(),
        expected: options.sqlite.clone(),
        history: options.history,
        patience: options.routing.hold,
        run_program: Arc::new(|command, folder| run_under_keeper(command, folder).boxed()),
    };
    let storage = Storage::open(settings, move || followed.has_overlap()).await;
    storage.map(Some).map_err(store_error)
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

/// The folders need a disk, which `/tmp` and a unit's `/run` often are not.
fn state_folder(options: &AgentOptions) -> Result<PathBuf> {
    let variable = |name| {
        env::split_paths(&env::var_os(name)?)
            .next()
            .filter(|path| !path.as_os_str().is_empty())
    };
    (options.state_dir.clone())
        .or_else(|| variable("STATE_DIRECTORY").or_else(|| variable("MESH_RUN_DIR")))
        .or_else(|| Some(env::home_dir()?.join(".local/state/meshkit")))
        .ok_or_else(|| Error::invalid("cannot find a place for the keys' folders", "name one with --state-dir"))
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
