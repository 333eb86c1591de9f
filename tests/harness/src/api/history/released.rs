//! The additions to records that a node of the latest release cannot send.

use proto::v1;

use super::{Record, RecordSet, Unit};

/// Returns a unit as such a node sends it.
pub(super) fn form_of(unit: &Unit) -> Unit {
    let mut unit = unit.clone();
    for change in &mut unit.changes {
        change
            .before
            .iter_mut()
            .chain(&mut change.after)
            .for_each(clear_new_fields);
    }
    unit
}

/// Removes the newer fields, and the newer settings that have their defaults.
pub(super) fn drop_additions(shown: &mut RecordSet, due: &mut RecordSet) {
    shown.values_mut().chain(due.values_mut()).for_each(clear_new_fields);
    if let Some((shown, due)) = settings(shown).zip(settings(due)) {
        let is_known = |name: &str| shown.iter().any(|setting| setting.name == name);
        due.retain(|setting| is_known(&setting.name) || setting.source() != v1::setting::Source::Default);
    }
}

fn clear_new_fields(record: &mut Record) {
    if let Some(v1::audit_record::record::Record::Peer(peer)) = &mut record.record {
        peer.stopped = false;
    }
}

/// Returns the settings in a set.
fn settings(records: &mut RecordSet) -> Option<&mut Vec<v1::Setting>> {
    records.values_mut().find_map(|record| match &mut record.record {
        Some(v1::audit_record::record::Record::Config(config)) => Some(&mut config.items),
        _ => None,
    })
}
