//! `serving.unwatched`

use crate::{
    Effects, Handler, Record, RecordUnwatched, Rejection, View,
    record::{Kind, Meta, Unwatched},
};

impl Handler for RecordUnwatched {
    fn action(&self) -> &'static str {
        "serving.unwatched"
    }

    fn target(&self) -> Option<(Kind, String)> {
        Some((Kind::Unwatched, Unwatched::ID.to_owned()))
    }

    fn min_feature_level(&self) -> u32 {
        Unwatched::LEVEL
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        if view.mesh.unwatched().is_some_and(|stored| stored.period == self.period) {
            return Ok(Effects::unchanged());
        }

        let record = Unwatched {
            period: self.period,
            meta: Meta::default(),
        };
        Ok(Effects::default().put(Record::Unwatched(record.into())))
    }
}
