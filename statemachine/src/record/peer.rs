//! A data-plane member of the mesh.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{Attributes, JoinedProcess, Meta};
use crate::{ClusterId, OperationId, PeerId, Rejection, ServiceId, rejection::check_range};

/// Maximum number of labels, and of metadata entries, per record.
pub const ATTRIBUTES_MAX: usize = 64;
/// Maximum length of a key and of a value, in bytes.
pub const ATTRIBUTE_BYTES_MAX: usize = 256;
/// Maximum length of a role, region or zone, in bytes.
pub const WORD_BYTES_MAX: usize = 64;
/// Maximum number of endpoints of a peer.
pub const ENDPOINTS_MAX: usize = 16;
/// Maximum length of an endpoint, in bytes.
pub const ENDPOINT_BYTES_MAX: usize = 261;
/// The default weight.
pub const WEIGHT_DEFAULT: u32 = 100;
/// The largest weight.
pub const WEIGHT_MAX: u32 = 10_000;

/// A peer's administrative status, which operators set.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum PeerStatus {
    /// Accepts new work.
    Active,
    /// Keeps its work, but accepts no new work.
    Cordoned,
    /// Work is being moved away from it.
    Draining,
    /// Has been drained.
    Drained,
}

impl PeerStatus {
    /// Returns the lowercase name.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Active => "active",
            Self::Cordoned => "cordoned",
            Self::Draining => "draining",
            Self::Drained => "drained",
        }
    }
}

/// A peer's health, which the leader derives from heartbeats.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Health {
    /// No heartbeat has arrived since it was registered.
    Unknown,
    /// Its heartbeats arrive in time.
    Alive,
    /// Its heartbeats are overdue.
    Suspect,
    /// It was declared dead.
    Dead,
}

impl Health {
    /// Returns the lowercase name.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Unknown => "unknown",
            Self::Alive => "alive",
            Self::Suspect => "suspect",
            Self::Dead => "dead",
        }
    }
}

/// The fields that an operator gives when registering a peer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerSpec {
    /// The cluster that the peer belongs to.
    pub cluster: ClusterId,
    /// The peer's role, as free text; may be empty.
    pub role: String,
    /// The peer's region; may be empty.
    pub region: String,
    /// The peer's zone; may be empty.
    pub zone: String,
    /// `host:port`, in order of preference.
    pub endpoints: Vec<String>,
    /// Attributes that selectors match.
    pub labels: Attributes,
    /// Free-form attributes, which selectors ignore.
    pub metadata: Attributes,
    /// Share of work relative to others, 1 to [`WEIGHT_MAX`].
    pub weight: u32,
}

/// A peer of the registry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Peer {
    /// Unique in the mesh.
    pub id: PeerId,
    /// Its registered fields.
    pub spec: PeerSpec,
    /// Its administrative status.
    pub status: PeerStatus,
    /// The status to return to when a drain is undone. Present while draining or drained.
    pub status_before_drain: Option<PeerStatus>,
    /// Its health.
    pub health: Health,
    /// Mesh time of its last health transition, in ms; 0 for a registered peer that has never sent a heartbeat. Encoded
    /// separately unless it is 0: see [`super::Record`].
    #[serde(skip)]
    pub health_since_ms: u64,
    /// The operation that drains or has drained it. Present while draining or drained.
    pub operation: Option<OperationId>,
    /// The operator's reason why it is not active. Empty if it is active, if no reason was given, or below feature
    /// level 2. Encoded separately unless it is empty: see [`super::Record`].
    #[serde(skip)]
    pub status_reason: String,
    /// The record's version and timestamps.
    pub meta: Meta,
    /// None if an operator registered the peer. Since feature level 3.
    #[serde(skip)]
    pub joined: Option<Arc<JoinedProcess>>,
}

impl Peer {
    /// Returns an active, registered peer that has sent no heartbeat yet.
    #[must_use]
    pub fn new(id: PeerId, spec: PeerSpec) -> Self {
        Self {
            id,
            spec,
            status: PeerStatus::Active,
            status_before_drain: None,
            health: Health::Unknown,
            health_since_ms: 0,
            operation: None,
            status_reason: String::new(),
            meta: Meta::default(),
            joined: None,
        }
    }

    /// Returns the service that the peer joined; none if an operator registered it.
    #[must_use]
    pub fn service(&self) -> Option<&ServiceId> {
        self.joined.as_ref().map(|joined| &joined.service)
    }

    /// Returns true if the peer has joined and is not alive yet. It has never held a lease.
    #[must_use]
    pub fn is_starting(&self) -> bool {
        self.joined.is_some() && self.health == Health::Unknown
    }
}

impl PeerSpec {
    /// Validates the syntax and limits of every field.
    ///
    /// # Errors
    /// [`Rejection::InvalidArgument`] with the first invalid field and the reason.
    pub fn check(&self, feature_level: u32) -> Result<(), Rejection> {
        for (field, text) in [("role", &self.role), ("region", &self.region), ("zone", &self.zone)] {
            check_word(field, text)?;
        }
        if self.endpoints.is_empty() {
            return Err(Rejection::invalid("endpoints", "at least one host:port is needed"));
        }
        if self.endpoints.len() > ENDPOINTS_MAX {
            return Err(Rejection::invalid(
                "endpoints",
                format!("at most {ENDPOINTS_MAX} are kept"),
            ));
        }
        for endpoint in &self.endpoints {
            check_endpoint("endpoints", endpoint, feature_level)?;
        }
        check_attributes("labels", &self.labels)?;
        check_attributes("metadata", &self.metadata)?;
        check_range("weight", self.weight.into(), 1..=WEIGHT_MAX.into())
    }
}

pub(super) fn check_word(field: &'static str, text: &str) -> Result<(), Rejection> {
    let fits = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
    if text.len() > WORD_BYTES_MAX || !text.chars().all(fits) {
        return Err(Rejection::invalid(
            field,
            format!("at most {WORD_BYTES_MAX} characters of A-Z, a-z, 0-9, `.`, `_`, `-`"),
        ));
    }
    Ok(())
}

/// Checks for `host:port`. The host is a name, an IPv4 address or a bracketed IPv6 address, and the port is 1 to 65535.
/// From feature level 4, an IPv6 address may have a zone, as in `[fe80::1%eth0]:8443`.
pub(crate) fn check_endpoint(field: &'static str, endpoint: &str, feature_level: u32) -> Result<(), Rejection> {
    let invalid = |why: &str| {
        let shown: String = endpoint.chars().take(80).flat_map(char::escape_default).collect();
        Err(Rejection::invalid(field, format!("`{shown}` {why}; write host:port")))
    };
    if endpoint.len() > ENDPOINT_BYTES_MAX {
        return invalid("is too long");
    }
    let Some((host, port)) = endpoint.rsplit_once(':') else {
        return invalid("has no port");
    };
    if !port.bytes().all(|b| b.is_ascii_digit()) || !matches!(port.parse::<u16>(), Ok(1..)) {
        return invalid("has no port within 1 to 65535");
    }
    let is_name = |text: &str| !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || ".-_".contains(c));
    let bracketed = host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
    let is_ipv6 = |text: &str| text.parse::<core::net::Ipv6Addr>().is_ok();
    let fits = match bracketed.map(|inner| (inner, inner.split_once('%'))) {
        Some((_, Some((address, zone)))) => feature_level >= 4 && is_ipv6(address) && is_name(zone),
        Some((address, None)) => is_ipv6(address),
        None => is_name(host),
    };
    if fits { Ok(()) } else { invalid("has no valid host") }
}

/// Checks the number of attributes and the form of each key and value.
///
/// # Errors
/// [`Rejection::InvalidArgument`] naming the field and the key.
pub fn check_attributes(field: &'static str, attributes: &Attributes) -> Result<(), Rejection> {
    if attributes.len() > ATTRIBUTES_MAX {
        return Err(Rejection::invalid(
            field,
            format!("{} are over the limit of {ATTRIBUTES_MAX}", attributes.len()),
        ));
    }
    for (key, value) in attributes.iter() {
        check_attribute_key(field, key)?;
        if value.len() > ATTRIBUTE_BYTES_MAX || has_control(value) {
            return Err(Rejection::invalid(
                field,
                format!("the value of `{key}` must be at most {ATTRIBUTE_BYTES_MAX} bytes without control characters"),
            ));
        }
    }
    Ok(())
}

fn has_control(text: &str) -> bool {
    // Without an early exit, the loop over ASCII is vectorised.
    let is_printable_ascii = text.bytes().fold(true, |all, byte| all & matches!(byte, b' '..=b'~'));
    !is_printable_ascii && text.chars().any(char::is_control)
}

/// Checks one key: letters, digits, `.`, `_`, `-`, `/`, starting and ending with a letter or digit.
///
/// # Errors
/// [`Rejection::InvalidArgument`] naming the field and the key.
pub fn check_attribute_key(field: &'static str, key: &str) -> Result<(), Rejection> {
    let edge = |b: Option<&u8>| b.is_some_and(u8::is_ascii_alphanumeric);
    let inner = |b: &u8| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'_' | b'-' | b'/');
    let bytes = key.as_bytes();
    if key.len() <= ATTRIBUTE_BYTES_MAX && edge(bytes.first()) && edge(bytes.last()) && bytes.iter().all(inner) {
        return Ok(());
    }
    let shown: String = key.chars().take(80).flat_map(char::escape_default).collect();
    Err(Rejection::invalid(
        field,
        format!(
            "`{shown}` is not a valid key: 1 to {ATTRIBUTE_BYTES_MAX} characters of A-Z, a-z, 0-9, `.`, `_`, `-`, `/`, starting and ending with a letter or digit"
        ),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec() -> PeerSpec {
        PeerSpec {
            cluster: ClusterId::new("c").unwrap(),
            role: String::new(),
            region: "eu-west".into(),
            zone: String::new(),
            endpoints: vec!["a.example:443".into()],
            labels: Attributes::new(),
            metadata: Attributes::new(),
            weight: WEIGHT_DEFAULT,
        }
    }

    #[test]
    fn endpoints_are_checked() {
        for good in ["h:1", "10.0.0.1:65535", "[::1]:80", "a-b.c_d:9"] {
            let spec = PeerSpec {
                endpoints: vec![good.into()],
                ..spec()
            };
            assert_eq!(spec.check(crate::handlers::FEATURE_LEVEL), Ok(()), "{good}");
        }
        for bad in [
            "",
            "h",
            "h:",
            "h:0",
            "h:65536",
            "h:+1",
            ":1",
            "::1:80",
            "[x]:1",
            "[fe80::1%]:1",
            "[fe80::1%a b]:1",
            "h%eth0:1",
            "h h:1",
            "http://h:1",
        ] {
            let spec = PeerSpec {
                endpoints: vec![bad.into()],
                ..spec()
            };
            assert!(spec.check(crate::handlers::FEATURE_LEVEL).is_err(), "{bad}");
        }
        assert!(
            PeerSpec {
                endpoints: vec![],
                ..spec()
            }
            .check(crate::handlers::FEATURE_LEVEL)
            .is_err()
        );
    }

    #[test]
    fn zone_is_accepted_from_level_4() {
        let check = |level| check_endpoint("endpoints", "[fe80::1%eth0]:8443", level);
        let why = "`[fe80::1%eth0]:8443` has no valid host; write host:port";
        assert_eq!(
            (check(3), check(4)),
            (Err(Rejection::invalid("endpoints", why)), Ok(()))
        );
    }

    #[test]
    fn attributes_are_checked() {
        for (key, value, fits) in [
            ("a", "", true),
            ("a/b.c-d_E9", "v", true),
            ("", "v", false),
            ("-a", "v", false),
            ("a", "x\ny", false),
        ] {
            let labels = Attributes::from([(key.to_owned(), value.to_owned())]);
            assert_eq!(
                PeerSpec { labels, ..spec() }
                    .check(crate::handlers::FEATURE_LEVEL)
                    .is_ok(),
                fits,
                "{key:?}={value:?}"
            );
        }
        let many = (0..=ATTRIBUTES_MAX).map(|n| (format!("k{n}"), String::new())).collect();
        assert!(
            PeerSpec { labels: many, ..spec() }
                .check(crate::handlers::FEATURE_LEVEL)
                .is_err()
        );
    }

    #[test]
    fn weights_are_checked() {
        for (weight, fits) in [(0, false), (1, true), (WEIGHT_MAX, true), (WEIGHT_MAX + 1, false)] {
            assert_eq!(
                PeerSpec { weight, ..spec() }
                    .check(crate::handlers::FEATURE_LEVEL)
                    .is_ok(),
                fits
            );
        }
    }
}
