//! The list of everything that expires and is in use, and the findings about it (ADR 0043).

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use api_input::validity;
use prometheus_client::{
    encoding::{DescriptorEncoder, EncodeMetric as _},
    metrics::{MetricType, gauge::ConstGauge},
};
use proto::v1::{self, status::Finding};
use statemachine::MeshState;

use super::{CRITICAL, WARNING, finding, in_service};
use crate::{
    auth::{in_use::is_in_use, rights::Reach},
    ports::{Credential, FailedReload, Inventory, Presented},
    wire::convert,
};

const DAY_S: u64 = 86_400;
/// A credential is a warning for this long before it expires, or in the last quarter of a shorter life. Automatic
/// issuers renew before that.
const WARNING_BEFORE_S: u64 = 30 * DAY_S;
/// It is critical for this long before it expires, or in the last tenth of a shorter life.
const CRITICAL_BEFORE_S: u64 = 10 * DAY_S;
/// The processes of a holder all read a new file within this time.
const SWITCHED_WITHIN_S: u64 = 60;
/// A running process presents its credential every hour. After twice that time, it no longer has it.
const ABANDONED_AFTER_S: u64 = 2 * 3_600;
/// Maximum number of credentials in a status, and of series of the metric.
const LISTED_MAX: usize = 200;
/// Maximum number of holders that a finding names.
const NAMED_MAX: usize = 5;

/// Reduces the hosts' lists to the credentials that are in use, each once, the first to expire first.
pub(super) fn merge(inventory: Inventory, mesh: &MeshState, now_s: u64) -> Inventory {
    let mut by_holder: BTreeMap<(String, String), BTreeMap<u64, Credential>> = BTreeMap::new();
    for credential in inventory.credentials {
        if !is_in_use(&credential, now_s) || is_revoked(&credential, mesh) {
            continue;
        }
        let by_expiry = by_holder
            .entry((credential.kind.clone(), credential.holder.clone()))
            .or_default();
        let presented = credential.presented;
        let known = by_expiry.entry(credential.expires_s).or_insert(credential);
        known.presented = known.presented.zip(presented).map(|(one, other)| Presented {
            first_s: one.first_s.min(other.first_s),
            last_s: one.last_s.max(other.last_s),
        });
    }

    // Of each holder, only the first to expire needs attention.
    let mut credentials = Vec::from_iter(by_holder.values().filter_map(|by_expiry| {
        let latest = by_expiry.values().next_back()?;
        let mut earlier = by_expiry.values().take(by_expiry.len() - 1);
        Some(earlier.find(|one| !is_replaced(one, latest)).unwrap_or(latest).clone())
    }));
    credentials.sort_by_key(|credential| credential.expires_s);
    Inventory {
        credentials,
        ..inventory
    }
}

fn is_revoked(credential: &Credential, mesh: &MeshState) -> bool {
    let revocation = mesh.revocation(&credential.holder);
    credential.presented.is_some() && revocation.is_some_and(|revocation| revocation.covers(Some(credential.issued_s)))
}

/// Returns true if the holder's processes have changed to the later credential.
fn is_replaced(earlier: &Credential, later: &Credential) -> bool {
    earlier.presented.zip(later.presented).is_some_and(|(earlier, later)| {
        earlier.last_s <= later.first_s.saturating_add(SWITCHED_WITHIN_S)
            || earlier.last_s.saturating_add(ABANDONED_AFTER_S) < later.last_s
    })
}

/// Returns the credential's severity, or an empty text if it is not due yet.
fn severity(credential: &Credential, now_s: u64) -> &'static str {
    let left_s = credential.expires_s.saturating_sub(now_s);
    if left_s <= CRITICAL_BEFORE_S.min(credential.lifetime_s() / 10) {
        CRITICAL
    } else if left_s <= WARNING_BEFORE_S.min(credential.lifetime_s() / 4) {
        WARNING
    } else {
        ""
    }
}

/// Puts the credentials that the caller may see into the status, and returns the findings about them.
pub(super) fn assess(status: &mut v1::Status, merged: &Inventory, reach: &Reach, now_s: u64) -> Vec<Finding> {
    let visible = merged
        .credentials
        .iter()
        .filter(|one| one.presented.is_none() || reach.has_service(&one.service));

    let mut due: BTreeMap<(&str, &str), Vec<&Credential>> = BTreeMap::new();
    for credential in visible {
        let severity = severity(credential, now_s);
        if !severity.is_empty() {
            let group = (credential.kind.as_str(), credential.service.as_str());
            due.entry(group).or_default().push(credential);
        }

        if status.credentials.len() < LISTED_MAX {
            status.credentials.push(v1::status::Credential {
                kind: credential.kind.clone(),
                holder: credential.holder.clone(),
                service: credential.service.clone(),
                expires_at: Some(convert::time(credential.expires_s.saturating_mul(1_000))),
                severity: severity.to_owned(),
            });
        } else {
            status.credentials_omitted += 1;
        }
    }

    let expiring = due.values().filter_map(|group| of_expiring(group, now_s));
    expiring.chain(merged.failed_reloads.iter().map(of_reload)).collect()
}

/// Returns one finding for due credentials of one kind and service, which are sorted by their expiry.
fn of_expiring(group: &[&Credential], now_s: u64) -> Option<Finding> {
    let first = group.first()?;
    let is_critical = group.iter().any(|one| severity(one, now_s) == CRITICAL);

    let when = if first.expires_s < now_s {
        validity::expired(first.expires_s, now_s)
    } else {
        validity::expires(first.expires_s, now_s)
    };
    let kind = first.kind.replace('_', " ").replace("ca ", "CA ");
    let summary = match (first.kind.as_str(), first.service.as_str()) {
        (Credential::WITNESS, _) => format!("the witness's certificate {when}"),
        (_, "") => format!("the {kind} of {} {when}", first.holder),
        (_, service) => format!("{service}: its {kind} {when}"),
    };

    let others = Vec::from_iter(group.iter().skip(1).take(NAMED_MAX).map(|one| one.holder.as_str()));
    let detail = match group.len() - 1 - others.len() {
        _ if others.is_empty() => String::new(),
        0 => format!("also due: {}", others.join(", ")),
        more => format!("also due: {} and {more} more", others.join(", ")),
    };

    let severity = if is_critical { CRITICAL } else { WARNING };
    let found = finding("CREDENTIAL_EXPIRES", severity, summary, &detail, remedy(&first.kind));
    Some(in_service(found, &first.service))
}

fn remedy(kind: &str) -> &'static str {
    match kind {
        Credential::NODE | Credential::WITNESS => {
            "run `meshkit-node certs renew-all`: see `mesh manual operating/routine`"
        }
        Credential::CA => "replace the CA: see `mesh manual operating/certificates`",
        Credential::ATTESTATION => "sign a new one with `meshkit-node certs attest`, and put it on that host",
        Credential::TOKEN => "issue a new one with `meshkit-node certs token`, and replace every copy of the old one",
        Credential::CLIENT => "renew it with `meshkit-node certs renew`, and replace every copy of the old one",
        _ => "renew it: see `mesh manual operating/routine`",
    }
}

fn of_reload(failed: &FailedReload) -> Finding {
    let FailedReload { host, section, why } = failed;
    finding(
        "RELOAD_FAILED",
        WARNING,
        format!("{host} could not reload `{section}`, and may not survive a restart"),
        why,
        "mend the file on that host, and then send its process SIGHUP",
    )
}

/// Exports the expiry of each credential of a status.
pub(super) fn encode(status: &v1::Status, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
    let help = "Expiry of a credential in the leader's status, in seconds since 1970";
    let mut metric = encoder.encode_descriptor("meshkit_credential_expiry_seconds", help, None, MetricType::Gauge)?;
    let mut exported = BTreeSet::new();
    for credential in &status.credentials {
        // A subject may have any character, and the encoder escapes none.
        let holder = credential.holder.replace(['"', '\\'], "_");
        if exported.insert((&credential.kind, holder.clone())) {
            let labels = [("kind", credential.kind.as_str()), ("holder", holder.as_str())];
            let expires_s = credential.expires_at.map_or(0, |time| time.seconds);
            ConstGauge::new(expires_s).encode(metric.encode_family(&labels)?)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_S: u64 = 1_800_000_000;

    /// Returns a year's token that expires in `days`, and was presented between so many seconds ago.
    fn token(days: u64, first_ago_s: u64, last_ago_s: u64) -> Credential {
        let expires_s = NOW_S + days * DAY_S;
        Credential {
            presented: Some(Presented {
                first_s: NOW_S - first_ago_s,
                last_s: NOW_S - last_ago_s,
            }),
            ..Credential::of_host(Credential::TOKEN, "ci", expires_s - 365 * DAY_S, expires_s)
        }
    }

    fn days_listed(credentials: Vec<Credential>) -> Vec<u64> {
        let inventory = Inventory {
            credentials,
            ..Inventory::default()
        };
        let merged = merge(inventory, &MeshState::default(), NOW_S).credentials;
        merged.iter().map(|one| (one.expires_s - NOW_S) / DAY_S).collect()
    }

    #[test]
    fn old_token_is_listed_only_while_some_process_still_presents_it() {
        let new = token(365, 20_000, 0);
        assert_eq!(days_listed(vec![token(5, 90_000, 30_000), new.clone()]), [365]);
        assert_eq!(days_listed(vec![token(5, 90_000, 10_000), new.clone()]), [365]);
        assert_eq!(days_listed(vec![token(5, 90_000, 3_000), new.clone()]), [5]);

        // One process has read the new file a moment after another.
        assert_eq!(days_listed(vec![token(5, 90_000, 290), token(365, 300, 0)]), [365]);

        // Another node has seen it more recently.
        let seen_twice = vec![token(5, 90_000, 30_000), token(5, 90_000, 60), new];
        assert_eq!(days_listed(seen_twice), [5]);
        assert_eq!(days_listed(vec![token(5, 9 * DAY_S, 3 * DAY_S)]), [0; 0]);
    }

    #[test]
    fn severity_follows_the_days_left_or_the_share_of_a_short_life() {
        for (lifetime_h, left_h, expected) in [
            (365 * 24, 31 * 24, ""),
            (365 * 24, 30 * 24, WARNING),
            (365 * 24, 10 * 24, CRITICAL),
            (90 * 24, 8 * 24, CRITICAL),
            (24, 8, ""),
            (24, 6, WARNING),
            (24, 2, CRITICAL),
        ] {
            let expires_s = NOW_S + left_h * 3_600;
            let credential = Credential::of_host(Credential::NODE, "a/1", expires_s - lifetime_h * 3_600, expires_s);
            assert_eq!(severity(&credential, NOW_S), expected, "{left_h} of {lifetime_h} h");
        }
    }
}
