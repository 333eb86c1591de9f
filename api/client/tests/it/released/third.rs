//! The additions of release 0.3.0. `tests/e2e/release/layer.rs` has those of the tower layer.

use std::{fs::File, path::PathBuf, sync::Arc, time::Duration};

use api_client::{
    Answer, Builder, CallOptions, Client, Error, Result, Route, Router, ShardMap, TokenSource,
    context::Environment,
    exit_proof, methods,
    peer::{
        self, Claim, Duty, Hold, Join, Listener, Member, Owner, ReadClaim, Resizing, Serving, Shard, ShardKey,
        StopReason, Why,
    },
    shards::{HashRange, Located, Reader, Token},
};
use futures::future::BoxFuture;
use proto::v1;
use secrecy::SecretString;

use super::is;

type Outcome = std::result::Result<(), String>;

async fn calls(client: &Client, builder: Builder, error: Error) -> Result<()> {
    calls! { client:
        get_shard_heat, GetShardHeat: GetShardHeatRequest -> GetShardHeatResponse;
        split_shard, SplitShard: SplitShardRequest -> ResizeShardsResponse;
        merge_shards, MergeShards: MergeShardsRequest -> ResizeShardsResponse;
    }
    is::<[Duration; 2]>([Client::TIMEOUT, peer::STOP_WITHIN]);
    is::<Vec<String>>(client.take_credential_warnings());
    is::<Builder>(builder.token_source(Arc::new(Minimal)));
    is::<Error>(error.into_retryable().with_hint("hint"));
    let folder: PathBuf = exit_proof::default_folder(&Environment::default())?;
    exit_proof::run_sentinel(&folder, true, |line: &str| ()).await
}

/// Implements only the required methods.
struct Minimal;

impl TokenSource for Minimal {
    fn token(&self) -> BoxFuture<'_, Result<SecretString>> {
        Box::pin(async { Ok("token".into()) })
    }
}

impl Listener for Minimal {
    fn start(&self, shard: &Shard, token: Token) -> Outcome {
        Ok(())
    }

    fn stop(&self, shard: &Shard, token: Token, reason: StopReason) -> BoxFuture<'static, ()> {
        is::<(&'static str, Why)>((reason.as_str(), reason.into()));
        peer::fail_stop("why")
    }
}

fn callbacks(listener: &dyn Listener, duty: &dyn Duty, shard: &Shard, owner: &Owner, token: Token, error: &Error) {
    use StopReason::{Epoch, Lease, Leaving, Lost, Moving, Resized};

    is::<BoxFuture<'static, Outcome>>(listener.prepare(shard, Some(owner)));
    is::<BoxFuture<'static, Outcome>>(listener.resize(&[(shard.clone(), token)], &[]));
    is([listener.resizing(), Resizing::Restart, Resizing::Call, Resizing::Swap]);
    is([Moving, Lost, Lease, StopReason::Token, Epoch, Leaving, Resized]);
    listener.abandon(shard);
    listener.follow(shard, owner, true);
    listener.unfollow(shard);
    listener.failed(error);
    is::<Outcome>(duty.try_start(&shard.key, token));
    duty.follow(&shard.key, owner);
    duty.unfollow(&shard.key);
}

async fn member(mut join: Join, claim: &Claim, read: &ReadClaim) -> Result<()> {
    is::<(&str, Client)>(join.target()?);
    let member: Member = join
        .listener(Arc::new(Minimal))
        .lease(Duration::ZERO)
        .restart_wait(Duration::ZERO)
        .without_exit_proof()
        .run_dir("folder")
        .end_on_failed_start()
        .await?;
    is::<(&str, Option<File>)>((member.service(), member.exit_proof()));
    is::<Option<Hold>>(member.hold("key"));
    is::<Option<Hold>>(member.hold_in("orders", b"key"));
    is::<Option<Hold>>(member.hold_as("peer", "orders", "key"));
    is::<Option<Hold<ReadClaim>>>(member.hold_read("key"));
    is::<Option<Hold<ReadClaim>>>(member.hold_read_in("orders", "key"));
    is::<Option<Hold<ReadClaim>>>(member.hold_read_as("peer", "orders", "key"));
    is::<Option<ReadClaim>>(member.claim_read("key"));
    is::<Option<ReadClaim>>(member.claim_read_in("orders", "key"));
    member.record(claim, 1_u64);
    member.record_read(read, 1_u64);
    member.abort().await;
    Ok(())
}

async fn claims(serving: &Serving, mut hold: Hold<Claim>, read: Hold<ReadClaim>) {
    is::<[Option<HashRange>; 2]>([hold.range, read.range]);
    is::<(&ShardKey, bool, bool)>((&read.shard, read.is_reader, read.believed));
    is::<Option<Hold>>(serving.hold(&hold.shard));
    is::<(Vec<(Shard, Token)>, Vec<Shard>)>((serving.owned(), serving.read()));
    serving.record_claim(&hold, 1_u64);
    serving.record_read(&read, 1_u64);
    serving.report_failure(&hold.shard, Some("why"));
    hold.revoked().await;
}

fn ranges(key: ShardKey) {
    let Shard { key, range, .. } = Shard::fixed(key, 8_u32);
    let shard = Shard::elastic(key, range);
    is::<(bool, bool, String)>((shard.contains("key"), shard.is_elastic(), format!("{shard} {range}")));
    let HashRange { first, last } = HashRange::ALL;
    is::<[Option<HashRange>; 2]>([HashRange::of_fixed(0_u32, 8_u32), HashRange::parse("0", "f")]);
    is::<[bool; 3]>([range.contains(first), range.overlaps(range), range.precedes(range)]);
    is::<(u128, HashRange)>((range.width(), HashRange::bucket_of(last, 16_u32)));
    is::<(Vec<u64>, Option<u64>)>((range.cuts_around(0_u64, 16_u32), range.middle_cut(16_u32)));
}

async fn routes(router: &Router, located: &Located, reader: &Reader) -> Result<()> {
    let (map, route): (&ShardMap, Route) = (router.map(), router.reader("key")?);
    is::<Vec<Located>>(map.ranges("orders"));
    is::<(bool, Route)>((route.is_reader(), route.to_owner()));
    is::<[Option<HashRange>; 2]>([route.range(), located.range()]);
    is::<[&[Reader]; 2]>([route.readers(), located.readers()]);
    is::<(&str, &[String])>((reader.id(), reader.endpoints()));
    router.route_changed(b"key", Some(&route)).await;
    let request = |_: Route| async { Outcome::Ok(()) };
    router.call_read("key", request).await?;
    router.call_read_within(Duration::ZERO, "key", request).await
}
