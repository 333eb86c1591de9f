//! Splits and merges of elastic shards.
//!
//! A request names shards by number, and its command also by their current epochs. If a shard is missing or fixed, the
//! command is still proposed: apply rejects it, or recognises a retry whose first attempt deleted the shard.

use proto::v1;
use statemachine::{
    Command, MergeShards, MeshState, Record, Rejection, SplitShard,
    record::{Elastic, Ownership, ShardId, parse_hash},
    strategy::key_hash,
};
use tonic::Response;

use super::{add_endpoints_and_epoch, shard_id};
use crate::{Error, mutate::MutationContext, services::Api, wire::convert};

impl Api {
    pub(super) async fn split(
        &self,
        context: MutationContext,
        message: v1::SplitShardRequest,
    ) -> Result<Response<v1::ResizeShardsResponse>, Error> {
        let id = shard_id(&message.namespace, message.shard)?;
        let given = parse_cuts(&message)?;
        let view = self.core.read_active(context.call.deadline).await?;
        let mesh = &view.state().mesh;
        self.check_not_kept(&context, mesh, &id)?;
        let cuts = match given.is_empty().then(|| choose_cuts(mesh, &id, &message.key)) {
            None => given,
            // The number may belong to another shard by now. Apply replays the first attempt, or rejects the cut at 0.
            Some(Err(_)) if context.is_retry(mesh) => vec![0],
            Some(chosen) => chosen?,
        };
        let epoch = epoch_of(mesh, &id);
        self.resize(&context, SplitShard { id, epoch, cuts }.into()).await
    }

    pub(super) async fn merge(
        &self,
        context: MutationContext,
        message: v1::MergeShardsRequest,
    ) -> Result<Response<v1::ResizeShardsResponse>, Error> {
        let left = shard_id(&message.namespace, message.shard)?;
        let right = shard_id(&message.namespace, message.other)?;
        let view = self.core.read_active(context.call.deadline).await?;
        let mesh = &view.state().mesh;
        self.check_not_kept(&context, mesh, &left)?;
        let epochs = (epoch_of(mesh, &left), epoch_of(mesh, &right));
        self.resize(&context, MergeShards { left, right, epochs }.into()).await
    }

    /// Refuses a shard whose owner may be serving through the pause of leases. It could not start the new shards.
    fn check_not_kept(&self, context: &MutationContext, mesh: &MeshState, id: &ShardId) -> Result<(), Error> {
        let presence = &self.core.presence;
        let owner = mesh.shard(id).and_then(|shard| shard.range.and(shard.owner.clone()));
        let (Some(peer), Some(namespace)) = (owner, mesh.namespace(&id.namespace)) else {
            return Ok(());
        };
        if !presence.are_leases_paused(namespace.service_name()) || context.is_retry(mesh) {
            return Ok(());
        }
        let heard = presence.heard(std::slice::from_ref(&peer)).pop().flatten();
        if namespace.ownership == Ownership::Exclusive && heard.is_some_and(|state| state.report.lease_epoch == 0) {
            return Ok(());
        }
        let (shard, why) = (id.clone(), "in the pause of leases".to_owned());
        let hint = "wait until the pause has ended: the new shards could not start before then";
        Err(Error::from(Rejection::OwnerNotReady { shard, peer, why }).hint(hint))
    }

    /// Executes a split or a merge, and returns the shards that it created.
    async fn resize(
        &self,
        context: &MutationContext,
        command: Command,
    ) -> Result<Response<v1::ResizeShardsResponse>, Error> {
        let result = self.core.execute(context, command).await?;
        let created = result.changes().iter().filter_map(|change| match &change.after {
            Some(Record::Shard(shard)) => Some(convert::shard(shard)),
            _ => None,
        });
        let (mut shards, view) = (created.collect::<Vec<_>>(), self.core.handle.view());
        for shard in &mut shards {
            add_endpoints_and_epoch(shard, &view.state().mesh);
        }
        Ok(self
            .core
            .respond(&context.call, result, v1::ResizeShardsResponse { shards }))
    }
}

/// Returns a shard's epoch, or 0 if it does not exist.
fn epoch_of(mesh: &MeshState, id: &ShardId) -> u64 {
    mesh.shard(id).map_or(0, |shard| shard.epoch)
}

/// Reads the cuts that a request names. Apply checks their order and their places.
fn parse_cuts(message: &v1::SplitShardRequest) -> Result<Vec<u64>, Error> {
    if !message.cuts.is_empty() && !message.key.is_empty() {
        return Err(Error::invalid("key", "cannot be combined with `cuts`"));
    }
    if message.cuts.len() > Elastic::CUTS_MAX {
        let why = format!("at most {} cuts are allowed", Elastic::CUTS_MAX);
        return Err(Error::invalid("cuts", why));
    }
    let parse = |cut: &String| parse_hash(cut).ok_or_else(|| Error::invalid("cuts", "each cut must be 16 hex digits"));
    message.cuts.iter().map(parse).collect()
}

/// Returns the cuts around a key, or the cut in the middle if the key is empty.
///
/// Returns none if the key has its own shard already, or if the shard is missing or fixed.
fn choose_cuts(mesh: &MeshState, id: &ShardId, key: &str) -> Result<Vec<u64>, Error> {
    let elastic = mesh.namespace(&id.namespace).and_then(|namespace| namespace.elastic);
    let Some((elastic, range)) = elastic.zip(mesh.shard(id).and_then(|shard| shard.range)) else {
        return Ok(Vec::new());
    };
    if key.is_empty() {
        let cut = range.middle_cut(elastic.cut_bits).ok_or_else(|| {
            let why = format!("cannot split shard `{id}`: its range is as narrow as `cutBits` allows");
            Error::invalid("shard", why).hint("readers can share the reads of a hot key: see `readersMax`")
        })?;
        return Ok(vec![cut]);
    }
    let hash = key_hash(key.as_bytes());
    if !range.contains(hash) {
        let hint = format!("`mesh shards split {} --key KEY` finds the key's shard", id.namespace);
        return Err(Error::invalid("key", format!("the key does not belong to shard `{id}`")).hint(hint));
    }
    Ok(range.cuts_around(hash, elastic.cut_bits))
}
