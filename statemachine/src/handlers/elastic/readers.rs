//! `shards.set_readers`: a controller changes the peers that serve a shard's reads.

use super::{ElasticShard, check_as_planned, require_elastic_shard};
use crate::{
    Effects, Event, Handler, PeerId, Record, Rejection, SetReaders, View,
    handlers::{require_peer, shards::move_shards::why_ineligible, with_drain_progress},
    model::rejection::check_range,
    record::{Kind, Shard, ShardStatus},
};

impl Handler for SetReaders {
    fn action(&self) -> &'static str {
        "shards.set_readers"
    }

    fn target(&self) -> Option<(Kind, String)> {
        Some((Kind::Shard, self.id.to_string()))
    }

    fn min_feature_level(&self) -> u32 {
        4
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        let ElasticShard { shard, elastic, .. } = require_elastic_shard(view, &self.id)?;
        check_as_planned(view, &self.id, shard.meta.version, self.version)?;
        check_range("readers", self.readers.len() as u64, 0..=elastic.readers_max.into())?;
        for (index, reader) in self.readers.iter().enumerate() {
            if self.readers[..index].contains(reader) {
                return Err(Rejection::invalid("readers", format!("`{reader}` is named twice")));
            }
            // A current reader may stay, so that a removal never depends on the other readers.
            if !shard.readers.contains(reader) {
                self.check_new_reader(view, shard, reader)?;
            }
        }
        if self.readers == shard.readers {
            return Ok(Effects::unchanged());
        }
        let after = Shard {
            readers: self.readers.clone(),
            ..shard.clone()
        };
        let changed = Event::ShardReadersChanged {
            shard: self.id.clone(),
            readers: self.readers.clone(),
        };
        let effects = Effects::default().put(Record::Shard(after.into())).event(changed);
        Ok(with_drain_progress(view, effects))
    }
}

impl SetReaders {
    fn check_new_reader(&self, view: &View<'_>, shard: &Shard, reader: &PeerId) -> Result<(), Rejection> {
        if shard.status == ShardStatus::Disabled {
            return Err(Rejection::ShardTransition {
                shard: self.id.clone(),
                status: shard.status,
                action: self.action().to_owned(),
            });
        }
        let why = match shard.owner.as_ref() == Some(reader) {
            true => Some("its owner"),
            false => why_ineligible(view, shard, require_peer(view, reader)?),
        };
        why.map_or(Ok(()), |why| {
            Err(Rejection::TargetUnfit {
                peer: reader.clone(),
                why: why.to_owned(),
            })
        })
    }
}
