//! The files and folders that a key's process must not read or change.

use std::{
    env, fs,
    path::{Path, PathBuf},
};

use agent_keeper::Confinement;
use agent_relay::TlsOptions;
use api_client::{
    Client, Context,
    context::{Credential, Environment, Flags},
};
use percent_encoding::percent_decode_str;

/// The variables that name a file with credentials for a store.
const STORE_VARIABLES: [&str; 4] = [
    "AWS_CONFIG_FILE",
    "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
    "AWS_SHARED_CREDENTIALS_FILE",
    "AWS_WEB_IDENTITY_TOKEN_FILE",
];
/// The paths below these name a descriptor of the process that opens them.
const DESCRIPTORS: [&str; 3] = ["/dev/fd", "/dev/stdin", "/proc"];

/// Lists the agent's secrets and the data of all keys, and logs the ways in which hiding them will hinder a command.
///
/// `state_folder` has the exit proofs and the keys' folders.
pub(crate) fn hidden_paths(
    client: &Client,
    tls: &TlsOptions,
    state_folder: &Path,
    store_url: Option<&str>,
) -> Vec<PathBuf> {
    let mut paths = vec![state_folder.to_owned()];
    paths.extend(client.context().into_iter().flat_map(files_of_context));
    paths.extend(in_home(".config/meshkit"));
    paths.extend(tls.tls_key.clone());
    paths.extend(store_url.into_iter().flat_map(files_of_store));

    let mut hidden = Vec::from_iter(paths.into_iter().filter_map(lasting_path));
    hidden.sort();
    hidden.dedup();

    let confinement = Confinement {
        hidden,
        own: Vec::new(),
    };
    confinement.log_side_effects();
    confinement.hidden
}

fn files_of_context(context: &Context) -> Vec<PathBuf> {
    let file = &context.file().value;
    let mut paths = Vec::from_iter(file.clone());
    paths.extend(secret_file(context));

    // A flag or a variable can override a credential, which may well be an administrator's.
    paths.extend(
        ["MESH_TOKEN_FILE", "MESH_KEY"]
            .into_iter()
            .filter_map(named_by)
            .filter(|path| path.is_file()),
    );
    if file.as_deref().is_some_and(Path::is_file) {
        let flags = Flags {
            context: file.clone(),
            ..Flags::default()
        };
        let home = Environment::from_iter(env::var("HOME").map(|home| ("HOME".to_owned(), home)));
        paths.extend(Context::load(&flags, &home).ok().as_ref().and_then(secret_file));
    }
    paths
}

fn secret_file(context: &Context) -> Option<PathBuf> {
    match context.credential() {
        Credential::TokenFile(path) | Credential::Certificate { key: path, .. } => Some(path.clone()),
        Credential::None | Credential::Token(_) => None,
    }
}

fn files_of_store(url: &str) -> Vec<PathBuf> {
    let mut paths = Vec::from_iter(STORE_VARIABLES.into_iter().filter_map(named_by));
    paths.extend(in_home(".aws"));
    if let Some(folder) = url.trim().strip_prefix("file://") {
        paths.push(percent_decode_str(folder).decode_utf8_lossy().into_owned().into());
    }
    paths
}

fn named_by(variable: &str) -> Option<PathBuf> {
    env::var_os(variable)
        .filter(|value| !value.is_empty())
        .map(PathBuf::from)
}

/// Returns a usual place of secrets only if it exists, because a command can create nothing beside a hidden path.
fn in_home(path: &str) -> Option<PathBuf> {
    Some(env::home_dir()?.join(path)).filter(|path| path.exists())
}

/// Returns a path that means the same to a keeper, or `None` for a pipe or a device, which keeps no secret.
fn lasting_path(mut path: PathBuf) -> Option<PathBuf> {
    if DESCRIPTORS.iter().any(|folder| path.starts_with(folder)) {
        path = path.canonicalize().ok()?;
    }
    let is_special = fs::metadata(&path).is_ok_and(|file| !file.is_file() && !file.is_dir());
    (!is_special).then_some(path)
}
