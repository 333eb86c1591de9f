//! Maps the names in client certificates to subjects and scopes: `[[auth.binding]]` of the node's configuration.

use std::sync::Arc;

use statemachine::MeshId;

use super::{
    Principal, Proof,
    grant::{Grant, check_scope},
    rule_id::RuleId,
};

/// One binding of certificates to a subject.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Binding {
    /// The SPIFFE id, beginning with `spiffe://<this mesh>/`. A `*` segment matches exactly one non-empty segment:
    /// `spiffe://mesh-1/client/*`.
    pub matches: String,
    /// The subject of matching certificates. If empty, the SPIFFE id itself.
    pub subject: String,
    /// Scopes by name: `mesh.read`, `mesh.operate:service/orders`. With `mesh.peer` the subject must name a peer, so an
    /// empty `subject` requires `matches` to be `spiffe://<this mesh>/peer/<id or *>`.
    pub scopes: Vec<String>,
}

impl Binding {
    /// Checks that `matches` is a valid pattern for this mesh.
    ///
    /// # Errors
    /// A description of the problem.
    pub fn check_pattern(mesh: &str, matches: &str) -> Result<(), String> {
        parse_segments(mesh, matches).map(drop)
    }
}

/// An invalid binding.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("binding of `{matches}`: {why}")]
pub struct InvalidBinding {
    /// The binding's pattern.
    pub matches: String,
    /// A description of the problem.
    pub why: String,
}

/// One segment of a pattern. Literals sort before wildcards.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Segment {
    Exactly(String),
    Any,
}

/// A parsed binding.
struct Pattern {
    id: RuleId,
    segments: Vec<Segment>,
    /// If empty, the matched name is the subject.
    subject: String,
    scopes: Vec<String>,
}

/// All bindings, sorted for lookup. If several match, the one with a literal at the first differing segment wins.
pub(super) struct Bindings {
    mesh: MeshId,
    patterns: Vec<Pattern>,
}

impl Bindings {
    pub(super) fn new(mesh: &MeshId, bindings: &[Binding]) -> Result<Self, InvalidBinding> {
        let mut patterns: Vec<Pattern> = Vec::with_capacity(bindings.len());
        for binding in bindings {
            let invalid = |why: String| InvalidBinding {
                matches: binding.matches.clone(),
                why,
            };
            let pattern = Pattern {
                id: RuleId::of(&[&binding.matches, &binding.subject, &binding.scopes.join(" ")]),
                segments: parse_segments(mesh.as_str(), &binding.matches).map_err(invalid)?,
                subject: binding.subject.clone(),
                scopes: binding.scopes.clone(),
            };
            for word in &pattern.scopes {
                check_scope(word).map_err(invalid)?;
            }
            if patterns.iter().any(|other| other.segments == pattern.segments) {
                return Err(invalid("is configured twice".to_owned()));
            }
            // Validates the scopes with a sample subject, since a `*` can match a valid id.
            let example = match binding.subject.as_str() {
                "" => binding.matches.replace('*', "id"),
                subject => subject.to_owned(),
            };
            Grant::resolve(mesh, &example, pattern.scopes.iter().map(String::as_str)).map_err(invalid)?;
            patterns.push(pattern);
        }
        // If two patterns match a name, their segments decide, from the left.
        patterns.sort_by(|a, b| a.segments.cmp(&b.segments));
        Ok(Self {
            mesh: mesh.clone(),
            patterns,
        })
    }

    /// Returns the principal for a certificate's name, valid until the certificate expires. Returns `None` if no
    /// binding matches.
    ///
    /// # Errors
    /// The binding grants `mesh.peer` or `mesh.join`, but the subject names no peer or service.
    pub(super) fn principal(
        &self,
        uri: &str,
        issued_s: Option<u64>,
        expires_s: Option<u64>,
    ) -> Result<Option<Arc<Principal>>, String> {
        let Some(path) = uri.strip_prefix(&spiffe_prefix(self.mesh.as_str())) else {
            return Ok(None);
        };
        let path: Vec<&str> = path.split('/').collect();
        let matches = |pattern: &&Pattern| {
            pattern.segments.len() == path.len()
                && pattern
                    .segments
                    .iter()
                    .zip(&path)
                    .all(|(expected, found)| match expected {
                        Segment::Exactly(expected) => expected == found,
                        Segment::Any => !found.is_empty(),
                    })
        };
        let Some(found) = self.patterns.iter().find(matches) else {
            return Ok(None);
        };
        let subject = match found.subject.as_str() {
            "" => uri,
            subject => subject,
        };
        let grant = Grant::resolve(&self.mesh, subject, found.scopes.iter().map(String::as_str))?;
        let mut principal = grant.into_principal(subject.to_owned(), Proof::Certificate, issued_s, expires_s);
        principal.rules.push(found.id);
        Ok(Some(Arc::new(principal)))
    }

    pub(super) fn rule_ids(&self) -> impl Iterator<Item = RuleId> {
        self.patterns.iter().map(|pattern| pattern.id)
    }
}

fn spiffe_prefix(mesh: &str) -> String {
    format!("spiffe://{mesh}/")
}

/// Parses the segments of a pattern that follow the mesh.
fn parse_segments(mesh: &str, matches: &str) -> Result<Vec<Segment>, String> {
    let prefix = spiffe_prefix(mesh);
    let path = matches
        .strip_prefix(&prefix)
        .ok_or_else(|| format!("must begin with `{prefix}`: certificates of other meshes are not accepted"))?;
    path.split('/')
        .map(|segment| match segment {
            "" => Err("has an empty segment, which no certificate's name has".to_owned()),
            "*" => Ok(Segment::Any),
            partly if partly.contains('*') => Err(format!(
                "`*` must be a whole segment, but `{partly}` combines it with other text"
            )),
            exactly => Ok(Segment::Exactly(exactly.to_owned())),
        })
        .collect()
}
