//! `peers.patch`

use crate::{
    Effects, Event, Handler, PatchPeer, PatchPeerSpec, PeerId, Record, Rejection, Rule, View, check,
    handlers::require_peer,
    record::{Attributes, Kind, PeerSpec, check_attribute_key, check_attributes},
};

impl PatchPeer {
    /// Applies the changes of labels and metadata to `spec`.
    fn patch(&self, spec: &mut PeerSpec) -> Result<(), Rejection> {
        let (set, remove) = (&self.labels, &self.remove_labels);
        patch_attributes("labels", &mut spec.labels, set, "removeLabels", remove)?;
        let (set, remove) = (&self.metadata, &self.remove_metadata);
        patch_attributes("metadata", &mut spec.metadata, set, "removeMetadata", remove)
    }
}

impl PatchPeerSpec {
    fn patch(&self, spec: &mut PeerSpec, feature_level: u32) -> Result<(), Rejection> {
        self.attributes.patch(spec)?;
        let words = [
            (&mut spec.role, &self.role),
            (&mut spec.region, &self.region),
            (&mut spec.zone, &self.zone),
        ];
        for (word, given) in words {
            if let Some(given) = given {
                word.clone_from(given);
            }
        }
        if !self.endpoints.is_empty() {
            spec.endpoints.clone_from(&self.endpoints);
        }
        spec.weight = self.weight.unwrap_or(spec.weight);
        spec.check(feature_level)
    }
}

impl Handler for PatchPeer {
    fn action(&self) -> &'static str {
        "peers.patch"
    }

    fn target(&self) -> Option<(Kind, String)> {
        Some((Kind::Peer, self.id.to_string()))
    }

    fn is_constant_time(&self) -> bool {
        true
    }

    fn rules(&self) -> &'static [&'static Rule] {
        &[check::PEER_EXISTS, check::FIELDS_VALID]
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        patch_spec(view, &self.id, |spec| self.patch(spec))
    }
}

impl Handler for PatchPeerSpec {
    fn action(&self) -> &'static str {
        self.attributes.action()
    }

    fn target(&self) -> Option<(Kind, String)> {
        self.attributes.target()
    }

    fn is_constant_time(&self) -> bool {
        true
    }

    fn rules(&self) -> &'static [&'static Rule] {
        self.attributes.rules()
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        patch_spec(view, &self.attributes.id, |spec| {
            self.patch(spec, view.mesh.feature_level())
        })
    }
}

/// Applies `change` to a peer's spec and returns the effects.
fn patch_spec(
    view: &View<'_>,
    id: &PeerId,
    change: impl FnOnce(&mut PeerSpec) -> Result<(), Rejection>,
) -> Result<Effects, Rejection> {
    let before = require_peer(view, id)?;
    let mut after = before.clone();
    view.check_result(check::FIELDS_VALID, change(&mut after.spec))?;
    if after == *before {
        return Ok(Effects::unchanged());
    }
    Ok(Effects::default()
        .put(Record::Peer(after.into()))
        .event(Event::PeerPatched(id.clone())))
}

fn patch_attributes(
    field: &'static str,
    attributes: &mut Attributes,
    set: &Attributes,
    remove_field: &'static str,
    remove: &[String],
) -> Result<(), Rejection> {
    for key in remove {
        check_attribute_key(remove_field, key)?;
        if set.contains_key(key) {
            return Err(Rejection::invalid(
                remove_field,
                format!("`{key}` is to be set and removed at once"),
            ));
        }
        attributes.remove(key);
    }
    for (key, value) in set.iter() {
        attributes.insert(key, value);
    }
    check_attributes(field, attributes)
}
