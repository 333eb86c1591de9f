//! Notes on standard error that explain why a list or a watch shows less than the user may expect.
//!
//! They appear in every format, and never change the output or the exit code.

use proto::{
    methods,
    names::suggest_among,
    v1::{GetClusterRequest, GetHistoryRequest},
};

use crate::{app::App, failure::Failure};

/// Common kinds of target.
const KINDS: [&str; 10] = [
    "peer",
    "operation",
    "cluster",
    "config",
    "approval",
    "namespace",
    "shard",
    "rebalance-plan",
    "node",
    "revocation",
];

/// Notes the oldest revision if history was compacted. A failed lookup is ignored, because the list itself is valid.
pub async fn note_history_floor(app: &mut App<'_>) -> Result<(), Failure> {
    let history = app.client()?.get_history(GetHistoryRequest {}).await;
    if let Ok(oldest @ 2..) = history.map(|response| response.message.oldest_revision) {
        app.print_note(&format!(
            "history begins at revision {oldest}: earlier records were compacted and cannot be shown"
        ))?;
    }
    Ok(())
}

/// Notes a `--cluster` that does not exist.
pub async fn note_cluster(app: &mut App<'_>, cluster: &str) -> Result<(), Failure> {
    let id = cluster.trim().to_ascii_lowercase();
    if id.is_empty() {
        return Ok(());
    }
    let lookup = app.client()?.get_cluster(GetClusterRequest { id }).await;
    if lookup.is_err_and(|error| matches!(error.code(), "not_found" | "invalid_argument")) {
        app.print_note(&format!("there is no cluster `{cluster}`; see `mesh clusters list`"))?;
    }
    Ok(())
}

/// Notes upper case in the value of a case-sensitive flag.
pub fn note_case(app: &mut App<'_>, flag: &str, value: &str) -> Result<(), Failure> {
    if value.chars().any(char::is_uppercase) {
        app.print_note(&format!("{flag} is case-sensitive: check the spelling of `{value}`"))?;
    }
    Ok(())
}

/// Notes a `--target` with a wildcard or a misspelt kind.
pub fn note_target(app: &mut App<'_>, target: &str) -> Result<(), Failure> {
    let target = target.trim().to_ascii_lowercase();
    if target.contains('*') || target.ends_with('/') {
        return Ok(app.print_note("--target takes no patterns: write KIND/ID or ID, such as peer/p1")?);
    }
    // `peers/zone=a` names a selector, and `orders/12` is the id of a shard.
    let Some((kind, id)) = target
        .split_once('/')
        .filter(|(kind, id)| !KINDS.contains(kind) && !id.contains('=') && id.parse::<u32>().is_err())
    else {
        return Ok(());
    };
    let singular = kind.strip_suffix('s').filter(|kind| KINDS.contains(kind));
    let note = match singular.or_else(|| suggest_among(kind, KINDS)) {
        Some(kind) => format!("did you mean --target {kind}/{id}?"),
        None => format!(
            "`{kind}` is not a common kind of target ({}); --target {id} matches every kind",
            KINDS.join(", ")
        ),
    };
    Ok(app.print_note(&note)?)
}

/// Notes an `--action` that no request records. The contract does not list the actions of the mesh's controllers.
pub fn note_action(app: &mut App<'_>, action: &str) -> Result<(), Failure> {
    let action = action.trim().to_ascii_lowercase().replace('-', "_");
    let (noun, verb) = action.split_once(['.', ' ']).unwrap_or((&action, &action));
    if matches!(verb, "list" | "get" | "watch") {
        return Ok(app.print_note(&format!("`{action}` is a read, and reads are not recorded"))?);
    }
    let unforced = action.trim_end_matches("_forced");
    if action.is_empty()
        || methods::all()
            .iter()
            .any(|method| method.action.replace('-', "_") == unforced)
    {
        return Ok(());
    }
    let mutations = methods::all().iter().filter(|method| method.mutation);
    let known = mutations.map(|method| method.action.as_str());
    let is_related = |other: &&str| {
        other
            .split_once('.')
            .is_some_and(|parts| parts.0 == noun || parts.1 == verb)
    };
    let similar: Vec<&str> = match suggest_among(&action, known.clone()) {
        Some(meant) => vec![meant],
        None => known.filter(is_related).collect(),
    };
    let advice = match similar.is_empty() {
        true => "see `mesh auth can-i --list`".to_owned(),
        false => format!("similar: {}", similar.join(", ")),
    };
    Ok(app.print_note(&format!(
        "no request has the action `{action}`, so only the mesh's own records can match; {advice}"
    ))?)
}
