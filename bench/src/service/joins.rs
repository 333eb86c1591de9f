//! Many members join one service with its shared credential, and are given shards.

use std::time::{Duration, Instant};

use api_client::{Client, Peer, peer::Member};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use harness::Mesh;
use proto::v1::{ListPeersRequest, peer::Health};

use super::{Options, SERVICE, call_error, create_namespace, new_client, time_until};
use crate::{Result, report::Report};

const JOINS_IN_FLIGHT: usize = 64;
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

pub(super) async fn measure(mesh: &Mesh, options: Options, report: &mut Report, progress: impl Fn(&str)) -> Result<()> {
    let (joins, shards) = (options.joins, options.joins * options.shards_per_member);
    let admin = new_client(mesh)?;
    create_namespace(&admin, SERVICE, shards).await?;
    let token = mesh.service_token(SERVICE)?.into();
    let join = async |number: u32| {
        let client = new_client(mesh)?
            .with_token(&token)
            .map_err(call_error("creating a client"))?;
        let endpoint = format!("127.0.0.1:{}", 10_000 + number);
        Peer::join(SERVICE, endpoint)
            .client(client)
            .without_exit_proof()
            .await
            .map_err(call_error("joining"))
    };

    let start = Instant::now();
    let joining = stream::iter((0..joins).map(&join)).buffer_unordered(JOINS_IN_FLIGHT);
    let members: Vec<Member> = joining.try_collect().await?;
    report.check_duration(&format!("{joins} members have joined"), Some(start.elapsed()), 60);
    let alive = time_until(start, async || Ok(count_alive(&admin).await? == members.len())).await?;
    report.check_duration("all are alive", alive, 60);

    let (mut served, mut progress_at) = (Vec::new(), start);
    let filled = time_until(start, async || {
        served = members.iter().map(|member| member.shards().len()).collect();
        let empty = served.iter().filter(|count| **count == 0).count();
        if progress_at.elapsed() >= PROGRESS_INTERVAL {
            progress_at = Instant::now();
            progress(&format!("{:.0?}: {empty} members serve no shard", start.elapsed()));
        }
        Ok(empty == 0 && served.iter().sum::<usize>() == shards as usize)
    })
    .await?;
    let figure = format!("each serves a shard, and all {shards} are served");
    report.check_duration(&figure, filled, super::WAIT_TIMEOUT.as_secs());
    report.note(
        "most shards on one member at that time",
        served.iter().max().unwrap_or(&0),
    );
    Ok(())
}

async fn count_alive(admin: &Client) -> Result<usize> {
    let (mut alive, mut cursor) = (0, String::new());
    loop {
        let request = ListPeersRequest {
            limit: 1_000,
            cursor,
            ..Default::default()
        };
        let page = admin
            .list_peers(request)
            .await
            .map_err(call_error("listing peers"))?
            .message;
        alive += page.items.iter().filter(|peer| peer.health() == Health::Alive).count();
        cursor = page.next_cursor;
        if cursor.is_empty() {
            return Ok(alive);
        }
    }
}
