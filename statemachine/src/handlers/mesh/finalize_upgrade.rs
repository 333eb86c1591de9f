//! `upgrade.finalize`

use crate::{
    Effects, Event, FEATURE_LEVEL, FinalizeUpgrade, Handler, MeshState, Record, Rejection, Rule, View, check,
    record::{Kind, Mesh, Namespace},
    selector::{QUOTES_SINCE, Selector, requote},
};

impl Handler for FinalizeUpgrade {
    fn action(&self) -> &'static str {
        "upgrade.finalize"
    }

    fn target(&self) -> Option<(Kind, String)> {
        Some((Kind::Mesh, self.mesh.to_string()))
    }

    fn rules(&self) -> &'static [&'static Rule] {
        &[check::FEATURE_LEVEL_KNOWN]
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        let Some(before) = view.mesh.mesh() else {
            return Err(Rejection::MeshNotInitialized);
        };
        let current = before.feature_level;
        if self.to == current {
            return Ok(Effects::unchanged());
        }
        let is_known = (current..=FEATURE_LEVEL).contains(&self.to);
        let limit = format_args!("{current} to {FEATURE_LEVEL}").to_string();
        view.check(check::FEATURE_LEVEL_KNOWN, self.to, limit, is_known, || {
            Rejection::FeatureLevelUnknown {
                asked: self.to,
                current,
                // Nodes hash the rejection, so it must not depend on the build's own level.
                known: current,
            }
        })?;
        let after = Mesh {
            feature_level: self.to,
            ..before.clone()
        };
        let effects = Effects::default()
            .put(Record::Mesh(after.into()))
            .event(Event::FeatureLevelRaised(self.to));
        Ok(match (current..self.to).contains(&(QUOTES_SINCE - 1)) {
            true => requote_namespaces(view.mesh).fold(effects, |effects, namespace| {
                let changed = Event::NamespaceChanged(namespace.id.clone());
                effects.put(Record::Namespace(namespace.into())).event(changed)
            }),
            false => effects,
        })
    }
}

/// Maximum number of namespaces that are rewritten when the level is raised.
const REQUOTED_MAX: usize = crate::CHANGES_MAX / 2;

/// Returns the namespaces whose selectors contain quotes, rewritten so that they select the same peers at the new
/// level.
fn requote_namespaces(mesh: &MeshState) -> impl Iterator<Item = Namespace> {
    let requoted = mesh.namespaces_after(None).filter_map(|namespace| {
        let mut after = Namespace::clone(namespace);
        // A cancelled reshape restores the previous spec, so rewrite that too.
        let before = after.target.as_mut().map(|target| &mut target.before);
        for spec in std::iter::once(&mut after.spec).chain(before) {
            let peers = requote(&spec.peers);
            if spec.peers.contains('"') && Selector::parse(&peers, QUOTES_SINCE).is_ok() {
                spec.peers = peers;
            }
        }
        (after != **namespace).then_some(after)
    });
    requoted.take(REQUOTED_MAX)
}
