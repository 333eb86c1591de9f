//! `serving.observe`

use statemachine_rules::FAILURE_CHARS_MAX;

use crate::{
    Effects, Handler, ObserveServing, Record, Rejection, View,
    record::{Kind, Observations},
};

impl Handler for ObserveServing {
    fn action(&self) -> &'static str {
        "serving.observe"
    }

    fn target(&self) -> Option<(Kind, String)> {
        Some((Kind::Observations, self.observed.namespace.to_string()))
    }

    fn min_feature_level(&self) -> u32 {
        Observations::LEVEL
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        let Observations { entries, starts, .. } = &*self.observed;
        let ranges: usize = entries.iter().map(|entry| entry.keys.len()).sum();
        if entries.len() > Observations::ENTRIES_MAX
            || ranges.max(starts.len()) > Observations::RANGES_MAX
            || entries
                .iter()
                .any(|entry| entry.note.chars().count() > FAILURE_CHARS_MAX)
        {
            return Err(Rejection::invalid("observed", "the record is too large"));
        }
        let namespace = view.mesh.namespace(&self.observed.namespace);
        Ok(
            match namespace.is_some_and(|one| one.meta.created.revision == self.created) {
                true => Effects::default().put(Record::Observations(self.observed.clone())),
                false => Effects::unchanged(),
            },
        )
    }
}
