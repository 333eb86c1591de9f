//! Validation beyond the range of a single key: ids, addresses, and constraints between keys.

use std::collections::BTreeSet;

use super::Config;
use super::address::host_and_port;
use super::document::{Entries, Location, Problems};
use super::sections::{
    Api, Attestation, Audit, Auth, AuthBinding, Backup, Limits, Log, Mesh, Node, Raft, Replication, Retention, Storage,
    Telemetry, Tls, Witness,
};

pub(super) fn node(_: &Node, _: &Entries<'_>, _: &mut Problems) {}

pub(super) fn mesh(mesh: &Mesh, entries: &Entries<'_>, problems: &mut Problems) {
    check_id("id", &mesh.id, entries, problems);
    check_id("cluster", &mesh.cluster, entries, problems);
    if !mesh.region.is_empty() {
        check_id("region", &mesh.region, entries, problems);
    }
    let place = entries.location_of("members");
    let mut seen = BTreeSet::new();
    for member in &mesh.members.0 {
        if !seen.insert(member.id) {
            problems.add(&place, format!("`members`: node {} is listed twice", member.id), None);
        }
        for (key, address) in [("raft", &member.raft), ("api", &member.api)] {
            if let Err(why) = host_and_port(address) {
                problems.add(&place, format!("`members`: `{key}` of node {}: {why}", member.id), None);
            }
        }
    }
}

fn check_advertise(address: Option<&String>, entries: &Entries<'_>, problems: &mut Problems) {
    if let Some(Err(why)) = address.map(|address| host_and_port(address)) {
        problems.add(&entries.location_of("advertise"), format!("`advertise`: {why}"), None);
    }
}

pub(super) fn api(api: &Api, entries: &Entries<'_>, problems: &mut Problems) {
    check_advertise(api.advertise.as_ref(), entries, problems);
    if api.request_timeout_default_ms > api.request_timeout_max_ms {
        let place = entries.location_of("request_timeout_default_ms");
        problems.add(
            &place,
            "`request_timeout_default_ms` is more than `request_timeout_max_ms`",
            None,
        );
    }
    if api.long_poll_default_ms > api.long_poll_max_ms {
        let place = entries.location_of("long_poll_default_ms");
        problems.add(&place, "`long_poll_default_ms` is more than `long_poll_max_ms`", None);
    }
}

pub(super) fn raft(raft: &Raft, entries: &Entries<'_>, problems: &mut Problems) {
    check_advertise(raft.advertise.as_ref(), entries, problems);
    if raft.frame_bytes_max < raft.entry_bytes_max.saturating_mul(2) {
        let place = entries.location_of("frame_bytes_max");
        problems.add(&place, "`frame_bytes_max` is less than twice `entry_bytes_max`", None);
    }
    if raft.election_timeout_max_ms <= raft.election_timeout_min_ms {
        let place = entries.location_of("election_timeout_max_ms");
        problems.add(
            &place,
            "`election_timeout_max_ms` must be more than `election_timeout_min_ms`",
            None,
        );
    }
    if raft.election_timeout_min_ms < raft.heartbeat_interval_ms.saturating_mul(3) {
        let place = entries.location_of("election_timeout_min_ms");
        let help = "a single late heartbeat must not cause an election".to_owned();
        problems.add(
            &place,
            "`election_timeout_min_ms` is less than three heartbeats",
            Some(help),
        );
    }
}

pub(super) fn storage(_: &Storage, _: &Entries<'_>, _: &mut Problems) {}

pub(super) fn tls(tls: &Tls, entries: &Entries<'_>, problems: &mut Problems) {
    for (key, file) in [
        ("ca_file", &tls.ca_file),
        ("cert_file", &tls.cert_file),
        ("key_file", &tls.key_file),
    ] {
        if file.as_os_str().is_empty() {
            let help = "a node always uses TLS; `meshkit-node certs` makes certificates".to_owned();
            problems.add(&entries.location_of(key), format!("`{key}` is empty"), Some(help));
        }
    }
}

pub(super) fn auth(auth: &Auth, entries: &Entries<'_>, problems: &mut Problems) {
    let scopes = auth.binding.0.iter().flat_map(|binding| &binding.scopes.0);
    for why in scopes.filter_map(|scope| api_server::check_scope(scope).err()) {
        problems.add(&entries.location_of("binding"), format!("`binding`: {why}"), None);
    }
}

/// Returns true unless a binding grants `scope` to a principal other than `spiffe://<mesh>/<kind>/<id>`.
fn grants_only_to(mesh: &str, binding: &AuthBinding, scope: &str, kind: &str) -> bool {
    let id = principal(binding).strip_prefix(&format!("spiffe://{mesh}/{kind}/"));
    let is_of_kind = id.is_some_and(|id| is_id(id) || (id == "*" && binding.subject.is_empty()));
    is_of_kind || !binding.scopes.0.iter().any(|granted| granted == scope)
}

fn principal(binding: &AuthBinding) -> &str {
    match binding.subject.as_str() {
        "" => &binding.spiffe,
        subject => subject,
    }
}

/// Checks constraints between sections: bindings must name identities of this mesh. `bindings` has the location of each
/// binding.
pub(super) fn across_sections(config: &Config, bindings: &[Location], problems: &mut Problems) {
    for (index, binding) in config.auth.binding.0.iter().enumerate() {
        let place = bindings.get(index).unwrap_or(&Location::Unknown);
        if let Err(why) = api_server::Binding::check_pattern(&config.mesh.id, &binding.spiffe) {
            let help = format!("for example \"spiffe://{}/client/*\"", config.mesh.id);
            problems.add(place, format!("`spiffe`: {:?} {why}", binding.spiffe), Some(help));
            continue;
        }
        for (scope, kind) in [("mesh.peer", "peer"), ("mesh.join", "service")] {
            if !grants_only_to(&config.mesh.id, binding, scope, kind) {
                let named = principal(binding);
                let why =
                    format!("`scopes`: `{scope}` is only for {kind}s, and {named:?} is not a {kind} of this mesh");
                let help = format!(
                    "for example \"spiffe://{}/{kind}/*\", without a subject",
                    config.mesh.id
                );
                problems.add(place, why, Some(help));
            }
        }
    }
}

pub(super) fn limits(limits: &Limits, entries: &Entries<'_>, problems: &mut Problems) {
    if limits.page_items_default > limits.page_items_max {
        let place = entries.location_of("page_items_default");
        problems.add(&place, "`page_items_default` is more than `page_items_max`", None);
    }
    if limits.long_polls_max > limits.requests_in_flight_max {
        let place = entries.location_of("long_polls_max");
        problems.add(&place, "`long_polls_max` is more than `requests_in_flight_max`", None);
    }
}

pub(super) fn retention(_: &Retention, _: &Entries<'_>, _: &mut Problems) {}

pub(super) fn log(log: &Log, entries: &Entries<'_>, problems: &mut Problems) {
    if !log.filter.is_empty()
        && let Err(error) = super::log_filter::Filter::parse(&log.filter)
    {
        problems.add(&entries.location_of("filter"), format!("`filter`: {error}"), None);
    }
}

pub(super) fn audit(_: &Audit, _: &Entries<'_>, _: &mut Problems) {}

pub(super) fn backup(backup: &Backup, entries: &Entries<'_>, problems: &mut Problems) {
    if backup.directory.is_some() && backup.token_file.is_none() {
        let help = "issue one with `meshkit-node certs token --scope mesh.backup`".to_owned();
        problems.add(
            &entries.location_of("directory"),
            "`directory` needs a `token_file`",
            Some(help),
        );
    }
}

pub(super) fn telemetry(telemetry: &Telemetry, entries: &Entries<'_>, problems: &mut Problems) {
    if telemetry
        .metrics_listen
        .is_some_and(|address| !address.ip().is_loopback())
    {
        let help = "this listener has no TLS; scrape from other hosts at /metrics on the API port".to_owned();
        problems.add(
            &entries.location_of("metrics_listen"),
            "`metrics_listen` is not a loopback address",
            Some(help),
        );
    }
    let collector = telemetry.otlp_endpoint.as_deref();
    let is_http_address = |endpoint: &str| {
        endpoint
            .strip_prefix("http://")
            .is_some_and(|at| host_and_port(at).is_ok())
    };
    if collector.is_some_and(|endpoint| !is_http_address(endpoint)) {
        problems.add(
            &entries.location_of("otlp_endpoint"),
            "`otlp_endpoint` is not `http://host:port`",
            Some("to export over TLS, forward through a collector on this machine".to_owned()),
        );
    }
}

pub(super) fn replication(replication: &Replication, entries: &Entries<'_>, problems: &mut Problems) {
    for why in replication
        .follow
        .0
        .iter()
        .filter_map(|address| host_and_port(address).err())
    {
        let help = "give the API addresses of another cluster's nodes, without `https://`".to_owned();
        problems.add(&entries.location_of("follow"), format!("`follow`: {why}"), Some(help));
    }
}

pub(super) fn attestation(_: &Attestation, _: &Entries<'_>, _: &mut Problems) {}

pub(super) fn witness(witness: &Witness, entries: &Entries<'_>, problems: &mut Problems) {
    check_id("mesh", &witness.mesh, entries, problems);
}

fn check_id(key: &str, id: &str, entries: &Entries<'_>, problems: &mut Problems) {
    if is_id(id) {
        return;
    }
    let suggestion = id.trim().to_ascii_lowercase();
    let help = match is_id(&suggestion) {
        true => format!("ids are lower-case and have no spaces: write {suggestion:?}"),
        false => "use a-z, 0-9, `.`, `_` and `-`, and start and end with a letter or digit".to_owned(),
    };
    problems.add(
        &entries.location_of(key),
        format!("`{key}`: {id:?} is not an id"),
        Some(help),
    );
}

/// Returns true if `text` is an id: `[a-z0-9]([a-z0-9._-]{0,62}[a-z0-9])?`.
pub fn is_id(text: &str) -> bool {
    let is_alphanumeric = |c: u8| c.is_ascii_lowercase() || c.is_ascii_digit();
    let bytes = text.as_bytes();
    (1..=64).contains(&bytes.len())
        && bytes.first().copied().is_some_and(is_alphanumeric)
        && bytes.last().copied().is_some_and(is_alphanumeric)
        && bytes
            .iter()
            .all(|&c| is_alphanumeric(c) || matches!(c, b'.' | b'_' | b'-'))
}
