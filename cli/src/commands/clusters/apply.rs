//! `mesh clusters apply`

use std::path::{Path, PathBuf};

use proto::v1::{
    ApplyClusterRequest, Cluster, GetClusterRequest, ListClustersResponse,
    cluster::{Fencing, State},
};

use crate::{
    app::App,
    document::Document,
    failure::Failure,
    labels,
    mutation::{self, MutationArgs, ResultVerb},
};

/// Maximum size of a descriptor file.
const FILE_MEBIBYTES_MAX: u64 = 1;

/// The complete descriptor. Omitted fields are not kept.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The cluster's id: [a-z0-9]([a-z0-9._-]{0,62}[a-z0-9])?
    #[arg(required_unless_present = "file")]
    id: Option<String>,
    /// Read the descriptor from a JSON, YAML or TOML file, as `mesh clusters get` writes it; `-` is standard input. An
    /// etag in the file acts as --if-match
    #[arg(
        short,
        long,
        value_name = "FILE",
        value_parser = crate::values::input_file(),
        conflicts_with_all = ["region", "state", "priority", "fencing", "endpoint", "owner", "annotation"]
    )]
    file: Option<PathBuf>,
    /// The cluster's region
    #[arg(long, value_name = "REGION", default_value = "", hide_default_value = true)]
    region: String,
    /// Desired state: passive or maintenance [default: unchanged]
    #[arg(long, value_name = "STATE", value_parser = state)]
    state: Option<State>,
    /// Failover priority, 0 to 1000; the passive cluster with the lowest is promoted first [default: 100]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(0..=1_000))]
    priority: Option<u32>,
    /// Method by which an emergency promotion fences the old active cluster: manual or lease [default: manual]
    #[arg(long, value_name = "HOW", value_parser = fencing)]
    fencing: Option<Fencing>,
    /// Address at which other clusters reach it for replication (repeatable)
    #[arg(long = "replication-endpoint", value_name = "HOST:PORT", value_parser = api_input::address::bracket)]
    endpoint: Vec<String>,
    /// Person or team responsible for it (repeatable; at least one is required)
    #[arg(long, value_name = "NAME")]
    owner: Vec<String>,
    /// Free-form annotation (repeatable)
    #[arg(long, value_name = "KEY=VALUE", value_parser = labels::pair)]
    annotation: Vec<(String, String)>,
    #[command(flatten)]
    mutation: MutationArgs,
}

/// Parses a cluster state.
pub(super) fn state(text: &str) -> Result<State, String> {
    match State::from_str_name(&text.to_ascii_uppercase()) {
        Some(state) if state != State::Unspecified => Ok(state),
        _ => Err("write active, passive, draining or maintenance".to_owned()),
    }
}

pub fn fencing(text: &str) -> Result<Fencing, String> {
    match Fencing::from_str_name(&text.to_ascii_uppercase()) {
        Some(fencing) if fencing != Fencing::Unspecified => Ok(fencing),
        _ => Err("write manual or lease".to_owned()),
    }
}

pub async fn run(app: &mut App<'_>, mut args: Args) -> Result<(), Failure> {
    let client = app.client()?;
    let mut request = match &args.file {
        Some(path) => {
            let (request, etag) = from_file(path, args.id.as_deref())?;
            if args.mutation.if_match.is_empty() {
                args.mutation.if_match = etag;
            }
            request
        }
        None => ApplyClusterRequest {
            id: args.id.unwrap_or_default(),
            region: args.region,
            state: args.state.unwrap_or_default().into(),
            priority: args.priority,
            fencing: args.fencing.unwrap_or_default().into(),
            replication_endpoints: args.endpoint,
            owners: args.owner,
            annotations: labels::to_map(args.annotation, "annotation")?,
            ..ApplyClusterRequest::default()
        },
    };
    args.mutation.copy_into(&mut request);
    let read_current = || client.get_cluster(GetClusterRequest { id: request.id.clone() });
    let call = || client.apply_cluster(request.clone());
    mutation::run(app, &args.mutation, ResultVerb::Changed("applied"), read_current, call).await?;
    Ok(())
}

/// Returns the request that a file describes, and the file's ETag. Fields that the mesh manages are ignored.
fn from_file(path: &Path, id: Option<&str>) -> Result<(ApplyClusterRequest, String), Failure> {
    let invalid = |why: String| {
        Failure::usage(
            format!("{}: {why}", path.display()),
            "write it like the output of `mesh clusters get ID -o json`, in JSON, YAML or TOML",
        )
    };
    let id = id.map(str::to_ascii_lowercase);
    let id = id.as_deref();
    let document = Document::read(path, FILE_MEBIBYTES_MAX).map_err(invalid)?;
    let (mut cluster, has_priority) = find_descriptor(document, id).map_err(invalid)?;
    cluster.id = cluster.id.trim().to_ascii_lowercase();
    let endpoints = cluster
        .replication_endpoints
        .iter()
        .map(|endpoint| api_input::address::bracket(endpoint));
    let replication_endpoints = endpoints.collect::<Result<_, _>>().map_err(invalid)?;
    match id {
        Some(id) if !cluster.id.is_empty() && cluster.id != id => {
            return Err(invalid(format!("it describes cluster `{}`, not `{id}`", cluster.id)));
        }
        None if cluster.id.is_empty() => return Err(invalid("it has no `id`".to_owned())),
        Some(_) | None => {}
    }
    let request = ApplyClusterRequest {
        id: id.map_or(cluster.id, str::to_owned),
        region: cluster.region,
        state: cluster.state,
        priority: has_priority.then_some(cluster.priority),
        fencing: cluster.fencing,
        replication_endpoints,
        owners: cluster.owners,
        annotations: cluster.annotations,
        ..ApplyClusterRequest::default()
    };
    Ok((request, cluster.etag))
}

/// Finds the descriptor in the output of `get`, of a dry run, or of `list`. The flag is true if it sets a priority.
fn find_descriptor(mut document: Document, id: Option<&str>) -> Result<(Cluster, bool), String> {
    document.remove("preview");
    if document.member("items").is_null() {
        return Ok((document.decode()?, !document.member("priority").is_null()));
    }
    let mut items = document.decode::<ListClustersResponse>()?.items;
    let index = match (id, items.len()) {
        (None, 1) => 0,
        (None, count) => {
            return Err(format!(
                "it lists {count} clusters; name one: `mesh clusters apply ID -f FILE`"
            ));
        }
        (Some(id), _) => items
            .iter()
            .position(|cluster| cluster.id.eq_ignore_ascii_case(id))
            .ok_or_else(|| format!("it does not list cluster `{id}`"))?,
    };
    Ok((
        items.swap_remove(index),
        !document.member("items")[index]["priority"].is_null(),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(text: &str, id: Option<&str>) -> Result<(ApplyClusterRequest, String), Failure> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), text).unwrap();
        from_file(file.path(), id)
    }

    #[test]
    fn toml_and_json_give_the_same_request() {
        let json = r#"{"id": "eu", "owners": ["sre"], "fencing": "LEASE", "etag": "e1", "version": 3,
            "apiEndpoints": ["https://eu:7401"], "operation": "op-1", "readiness": "READY",
            "annotations": {"a": "b"}, "createdAt": "2026-01-01T00:00:00Z"}"#;
        let toml = "id = \"eu\"\nowners = [\"sre\"]\nfencing = \"LEASE\"\netag = \"e1\"\n[annotations]\na = \"b\"\n";
        let (request, etag) = written(json, None).unwrap();
        assert_eq!((request.clone(), etag), written(toml, Some("eu")).unwrap());
        assert_eq!(
            (request.id.as_str(), request.priority),
            ("eu", None),
            "the mesh's default"
        );
        assert_eq!(request.fencing(), Fencing::Lease);
        let (request, _) = written("id = \"eu\"\npriority = 0\n", None).unwrap();
        assert_eq!(request.priority, Some(0));
    }

    #[test]
    fn invalid_descriptor_is_a_usage_error() {
        for (text, id) in [
            ("{", None),
            ("id = ", None),
            ("owners = [\"sre\"]", None),
            ("id = \"eu\"", Some("us")),
            ("id = \"eu\"\nowner = \"sre\"", None),
            ("id = \"eu\"\nstate = \"ASLEEP\"", None),
        ] {
            assert_eq!(written(text, id).unwrap_err().exit_code(), 2, "{text}");
        }
    }
}
