//! `mesh support bundle`

use std::{path::PathBuf, time::Duration};

use api_client::{
    CallOptions, Client, Consistency, Error, Method,
    methods::{
        GetConfig, GetHistory, GetNodeReport, GetStatus, GetUpgrade, ListAlarms, ListAuditRecords, ListClusters,
        ListMembers, ListOperations,
    },
};
use proto::v1::{
    GetConfigRequest, GetHistoryRequest, GetNodeReportRequest, GetStatusRequest, GetUpgradeRequest, ListAlarmsRequest,
    ListAuditRecordsRequest, ListClustersRequest, ListMembersRequest, ListOperationsRequest, Node, operation::State,
};
use serde_json::json;

use crate::{
    app::App,
    bundle::{self, Bundle, QueriedNode},
    destination::{Content, Destination, is_pipe},
    failure::Failure,
    output::{Format, json as document, sanitize},
};

/// Number of the newest audit records to include.
const AUDIT_RECORDS: u32 = 500;
/// Maximum number of items of any other list.
const ITEMS_MAX: u32 = 1_000;
/// Timeout per node. A slower node is listed as not responding.
const NODE_TIMEOUT: Duration = Duration::from_secs(20);

/// Arguments of `mesh support bundle`.
#[derive(Debug, clap::Args)]
#[command(
    after_long_help = "The bundle contains, for every node that responds: configuration, metrics, consensus, disk, certificates, the last \
    log lines. For the mesh: status, members, alarms, settings, running operations, the last audit records. It has no \
    keys and no tokens. It does contain names, addresses and reasons: review it before you share it. Anything that could not \
    be collected is listed in its contents.json. Needs mesh.admin."
)]
pub struct Args {
    /// Output file, which must not exist; `-` is standard output [default: meshkit-support-MESH-TIME.tar.gz]
    #[arg(long, value_name = "FILE", value_parser = crate::values::path())]
    out: Option<PathBuf>,
}

pub async fn run(app: &mut App<'_>, args: Args) -> Result<(), Failure> {
    let client = app.client()?;
    let pipe = match &args.out {
        Some(out) if is_pipe(out) => Some(Destination::open(app, out, false, Content::Binary).await?),
        Some(out) if out.exists() => return Err(already_exists(out)),
        Some(_) | None => None,
    };
    app.eprint_if_terminal("querying the mesh");
    let status = read_local::<GetStatus>(&client, GetStatusRequest {}).await;
    let mesh = match &status {
        Ok(status) => status.mesh.clone(),
        // Authentication or authorisation failed, so every further request would fail too.
        Err(error) if error.exit_code() == 4 => return Err(error.clone().into()),
        Err(_) => "unknown".to_owned(),
    };
    let created_at = app.streams.now;
    let stamp = created_at.strftime("%Y%m%dT%H%M%SZ");
    let name = bundle::safe_file_name(&format!("meshkit-support-{mesh}-{stamp}"));
    let mut bundle = Bundle::new(name.clone(), created_at);
    add_response(&mut bundle, "status.json", status);
    let nodes = collect_mesh(&client, &mut bundle).await;
    collect_nodes(app, &client, nodes, &mut bundle).await?;
    let (queried, responded) = bundle.node_counts();

    let out = args.out.unwrap_or_else(|| PathBuf::from(format!("{name}.tar.gz")));
    let bytes = bundle.archive()?;
    if let Some(mut pipe) = pipe {
        pipe.write(app, &bytes)?;
        pipe.finish(app)?;
        return show(app, &out, bytes.len(), queried, responded);
    }
    bundle::write_private(&out, &bytes).map_err(|error| match error.kind() {
        std::io::ErrorKind::AlreadyExists => already_exists(&out),
        _ => Failure::usage(
            format!("cannot write {}: {error}", out.display()),
            "name another place with --out",
        ),
    })?;
    show(app, &out, bytes.len(), queried, responded)
}

fn already_exists(out: &std::path::Path) -> Failure {
    Failure::new(
        "already_exists",
        format!("{} already exists", out.display()),
        "name another file with --out, or move it away",
    )
}

fn show(
    app: &mut App<'_>,
    out: &std::path::Path,
    bytes: usize,
    queried: usize,
    responded: usize,
) -> Result<(), Failure> {
    let path = out.display().to_string();
    let value = json!({ "file": path, "bytes": bytes, "nodesAsked": queried, "nodesAnswered": responded });
    let text = match app.format() {
        Format::Json => document::document(&value)?,
        Format::Jsonl => document::document_line(&value)?,
        Format::Yaml => document::document_yaml(&value)?,
        Format::Name => format!("{}\n", sanitize(&path)),
        Format::Table | Format::Wide => format!(
            "{}: {responded} of {queried} nodes, {} KiB\n",
            sanitize(&path),
            bytes.div_ceil(1_024)
        ),
    };
    Ok(app.print(&text)?)
}

/// Reads the contacted node's local state, which needs no quorum.
async fn read_local<M: Method>(client: &Client, request: M::Request) -> Result<M::Response, Error> {
    let options = CallOptions {
        consistency: Some(Consistency::Local),
        ..CallOptions::default()
    };
    client
        .call::<M>(request, options)
        .await
        .map(|response| response.message)
}

fn add_response<M: prost::Message + prost::Name>(bundle: &mut Bundle, name: &str, response: Result<M, Error>) {
    match response {
        Ok(message) => match document::pretty(&message) {
            Ok(text) => bundle.add(name, &text, false),
            Err(_) => bundle.add_missing(name, "cannot format the response"),
        },
        Err(error) => bundle.add_missing(name, &describe(&error)),
    }
}

fn describe(error: &Error) -> String {
    format!("{}: {}", error.code(), error.detail())
}

/// Adds the mesh-wide state to the bundle. Returns the members.
async fn collect_mesh(client: &Client, bundle: &mut Bundle) -> Vec<Node> {
    let members = read_local::<ListMembers>(client, ListMembersRequest {}).await;
    let nodes = members
        .as_ref()
        .map(|members| members.items.clone())
        .unwrap_or_default();
    add_response(bundle, "members.json", members);
    add_response(
        bundle,
        "alarms.json",
        read_local::<ListAlarms>(client, ListAlarmsRequest {}).await,
    );
    add_response(
        bundle,
        "upgrade.json",
        read_local::<GetUpgrade>(client, GetUpgradeRequest {}).await,
    );
    add_response(
        bundle,
        "settings.json",
        read_local::<GetConfig>(client, GetConfigRequest {}).await,
    );
    add_response(
        bundle,
        "history.json",
        read_local::<GetHistory>(client, GetHistoryRequest {}).await,
    );
    let clusters = ListClustersRequest {
        limit: ITEMS_MAX,
        ..Default::default()
    };
    add_response(
        bundle,
        "clusters.json",
        read_local::<ListClusters>(client, clusters).await,
    );
    let running = ListOperationsRequest {
        limit: ITEMS_MAX,
        state: State::Running.into(),
        ..Default::default()
    };
    add_response(
        bundle,
        "operations.json",
        read_local::<ListOperations>(client, running).await,
    );
    let newest = ListAuditRecordsRequest {
        limit: AUDIT_RECORDS,
        descending: true,
        ..Default::default()
    };
    add_response(
        bundle,
        "audit.json",
        read_local::<ListAuditRecords>(client, newest).await,
    );
    nodes
}

/// Adds each node's report to the bundle. Queries one node at a time to keep the load low.
async fn collect_nodes(
    app: &mut App<'_>,
    client: &Client,
    nodes: Vec<Node>,
    bundle: &mut Bundle,
) -> Result<(), Failure> {
    let count = nodes.len();
    for (at, node) in nodes.into_iter().enumerate() {
        app.eprint_if_terminal(&format!("querying node {} ({} of {count})", node.id, at + 1));
        let report = crate::nodes::query::<GetNodeReport>(client, &node, GetNodeReportRequest {}, NODE_TIMEOUT).await;
        let error = match report {
            Ok(report) => {
                for section in report.sections {
                    let name = format!("nodes/{}/{}", node.id, bundle::safe_file_name(&section.name));
                    bundle.add(&name, &section.text, section.truncated);
                }
                None
            }
            Err(error) if error.exit_code() == 4 => return Err(error.into()),
            Err(error) => {
                app.eprint_if_terminal(&format!("node {} did not respond: {}", node.id, error.detail()));
                bundle.add_missing(&format!("nodes/{}", node.id), &describe(&error));
                Some(describe(&error))
            }
        };
        bundle.add_node(QueriedNode {
            node: node.id,
            api: node.api,
            error,
        });
        // The file is written only at the end, so an interrupt leaves no partial bundle.
        app.streams.flush()?;
    }
    if count == 0 {
        bundle.add_missing("nodes", "no node returned the member list");
    }
    Ok(())
}
