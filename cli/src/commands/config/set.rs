//! `mesh config set`

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use api_client::{Answer, Client, Error};
use prost_types::{Value, value::Kind};
use proto::v1::{Config, GetConfigRequest, PatchConfigRequest};

use crate::{
    app::App,
    document,
    failure::Failure,
    history_loss, labels, misspelt_setting,
    mutation::{self, MutationArgs, ResultVerb},
};

const FILE_MEBIBYTES_MAX: u64 = 1;

/// Arguments of `mesh config set`. Settings that are not named stay unchanged.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Depending on the setting: an integer, a duration (15m, 1h30m), a percentage (20%, 0.5%), HOST:PORT, or a word
    /// (admin, auto). A duration needs its unit, unless it is 0
    #[arg(value_name = "NAME=VALUE", value_parser = pair, required_unless_present_any = ["reset", "file"])]
    settings: Vec<(String, String)>,
    /// Read one NAME=VALUE per line from a file, with `#` comments; `-` is standard input. Arguments override it
    #[arg(short, long, value_name = "FILE", value_parser = crate::values::input_file())]
    file: Option<PathBuf>,
    /// Reset a setting to its default (repeatable)
    #[arg(long, value_name = "NAME")]
    reset: Vec<String>,
    #[command(flatten)]
    mutation: MutationArgs,
}

pub async fn run(app: &mut App<'_>, args: Args) -> Result<(), Failure> {
    let mut settings = args.file.as_deref().map(read_file).transpose()?.unwrap_or_default();
    settings.extend(build_patch(args.settings, args.reset)?);
    let client = app.client()?;
    let mut request = PatchConfigRequest {
        settings,
        ..PatchConfigRequest::default()
    };
    args.mutation.copy_into(&mut request);
    let dry_run_request = PatchConfigRequest {
        dry_run: true,
        idempotency_key: String::new(),
        ..request.clone()
    };
    history_loss::confirm(app, &args.mutation, client.patch_config(dry_run_request)).await?;
    let read_current = || client.get_config(GetConfigRequest {});
    let call = || patch(&client, &request);
    let response = mutation::run(app, &args.mutation, ResultVerb::Changed("set"), read_current, call).await?;
    super::print_values(app, &response.message, |setting| {
        request.settings.contains_key(&setting.name)
    })?;
    history_loss::print(app, &args.mutation, response.message.history_loss.as_ref())
}

async fn patch(client: &Client, request: &PatchConfigRequest) -> Result<Answer<Config>, Error> {
    match client.patch_config(request.clone()).await {
        Err(error) if error.detail().contains("there is no setting") => Err(suggest(client, request, error).await),
        result => result,
    }
}

/// Adds advice to the mesh's refusal of an unknown setting.
async fn suggest(client: &Client, request: &PatchConfigRequest, error: Error) -> Error {
    let mut names = request.settings.keys();
    let Some(refused) = names.find(|name| error.detail().contains(&format!("`{name}`"))) else {
        return error;
    };
    match client.get_config(GetConfigRequest {}).await {
        Ok(config) => error.with_hint(&misspelt_setting::advice(&config.message, refused)),
        Err(_) => error,
    }
}

fn pair(text: &str) -> Result<(String, String), String> {
    labels::pair(text).map_err(|_| "write NAME=VALUE without spaces, such as limits.peers=8000".to_owned())
}

/// Reads a file of settings as a patch.
fn read_file(path: &Path) -> Result<BTreeMap<String, Value>, Failure> {
    let invalid = |why: String| {
        let detail = format!("cannot read settings from {}: {why}", path.display());
        Failure::usage(detail, "write one NAME=VALUE per line, such as limits.peers=8000")
    };
    let text = document::read_text(path, FILE_MEBIBYTES_MAX).map_err(invalid)?;
    let mut pairs = Vec::new();
    for (number, line) in (1..).zip(text.lines()) {
        // No name or value contains a `#`.
        let line = line.split('#').next().unwrap_or_default().trim();
        match line.split_once('=') {
            Some((name, value)) if !name.is_empty() && !value.contains('=') => {
                let value = value.trim().trim_matches(['"', '\'']);
                pairs.push((name.trim().to_owned(), value.to_owned()));
            }
            None if line.is_empty() => {}
            Some(_) | None => return Err(invalid(format!("line {number} is not one NAME=VALUE"))),
        }
    }
    if pairs.is_empty() {
        return Err(invalid("it has no settings".to_owned()));
    }
    build_patch(pairs, Vec::new())
}

/// Builds the patch. Values are sent as text, because only the mesh knows each setting's type.
fn build_patch(set: Vec<(String, String)>, reset: Vec<String>) -> Result<BTreeMap<String, Value>, Failure> {
    let set = set.into_iter().map(|(name, value)| (name, Kind::StringValue(value)));
    let reset = reset.into_iter().map(|name| (name, Kind::NullValue(0)));
    let mut settings = BTreeMap::new();
    for (name, kind) in set.chain(reset) {
        if settings.insert(name.clone(), Value { kind: Some(kind) }).is_some() {
            return Err(Failure::usage(
                format!("setting `{name}` is given twice"),
                "give each name once",
            ));
        }
    }
    Ok(settings)
}
