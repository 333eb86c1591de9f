//! `mesh shards top`: one frame for a pipe, and a live screen on a pseudo-terminal.

use std::process::{Command, Stdio};

use proto::v1::{
    HashRange, ListShardLoadsRequest, ListShardLoadsResponse, PeerLoad, Problem, list_shard_loads_response::Item,
};
use tonic::Code;

use crate::{
    fake::{Fake, Reply},
    mesh,
};

/// Returns `count` shards and three peers, heaviest first. The first shard is one key with two readers.
fn loads(count: u32, heaviest: u64) -> ListShardLoadsResponse {
    let item = |shard: u32| Item {
        namespace: "orders".into(),
        shard,
        owner: format!("p{}", shard % 3),
        load: Some(heaviest / u64::from(shard + 1)),
        measured: shard < 2,
        range: Some(HashRange {
            first: format!("{shard:02x}00000000000000"),
            last: format!("{shard:02x}{}", if shard == 0 { "0" } else { "f" }.repeat(14)),
        }),
        readers: if shard == 0 {
            vec!["p1".into(), "p2".into()]
        } else {
            Vec::new()
        },
    };
    let peer = |(peer, percent): (&str, u32)| PeerLoad {
        peer: peer.into(),
        load: u64::from(percent) * 10,
        share: 1_000,
        percent,
        shards: 4,
        unit: "load".into(),
    };
    ListShardLoadsResponse {
        items: (0..count).map(item).collect(),
        peers: [("p0", 196), ("p1", 60), ("p2", 44)].map(peer).into(),
        ..Default::default()
    }
}

fn node(replies: impl IntoIterator<Item = Reply>) -> Fake {
    let node = Fake::default();
    node.says("ListShardLoads", replies);
    node
}

fn not_found() -> Reply {
    let problem = Problem {
        code: "not_found".into(),
        detail: "there is no namespace `orders`".into(),
        ..Problem::default()
    };
    Reply::Problem(Code::NotFound, problem)
}

/// Runs `mesh shards top` on a terminal of 60 columns and 16 lines. Returns the exit code and the frames.
async fn on_screen(node: &Fake, flags: &str) -> (i32, Vec<String>) {
    let endpoint = format!("http://{}", node.serve().await);
    let program = env!("CARGO_BIN_EXE_mesh");
    let line = format!("stty cols 60 rows 16; '{program}' shards top orders {flags}");
    let mut command = Command::new("script");
    command
        .args(["--quiet", "--return", "--command", &line, "/dev/null"])
        .envs([("MESH_ENDPOINTS", &*endpoint), ("NO_COLOR", "1"), ("TERM", "xterm")])
        .stdin(Stdio::null());
    let output = tokio::task::spawn_blocking(move || command.output()).await;
    let output = output.unwrap().unwrap();
    let screen = String::from_utf8(output.stdout).unwrap();
    let screen = screen.replace('\r', "").replace("\x1b[2K", "").replace("\x1b[J", "");
    let frames = screen.split("\x1b[H").filter(|frame| !frame.is_empty());
    (output.status.code().unwrap(), frames.map(str::to_owned).collect())
}

#[tokio::test]
async fn pipe_gets_one_plain_frame_with_the_fullest_peers_and_heaviest_shards() {
    let node = node([Reply::ok(&loads(3, 900))]);
    let ran = mesh(&node, "shards top orders").await;
    let (heading, tables) = ran.out.split_once("\n\n").unwrap();
    assert!(heading.starts_with("Load of orders at "), "{heading}");
    let expected = "\
PEER  OF SHARE  LOAD  SHARDS
p0    196%      1960  4
p1    60%       600   4
p2    44%       440   4

SHARD     LOAD  OWNER  RANGE             READERS
orders/0  900   p0     0000000000000000  2
orders/1  450   p1     0100-01ff         -
orders/2  ~300  p2     0200-02ff         -
~ is an estimate from the owner's total load.
";
    assert_eq!((ran.exit, tables), (0, expected));
    let requests = node.requests::<ListShardLoadsRequest>("ListShardLoads");
    let sent = requests.iter().map(|it| (&*it.namespace, it.limit, it.heaviest_first));
    assert_eq!(Vec::from_iter(sent), [("orders", 20, true)]);
}

#[tokio::test]
async fn fixed_namespace_has_no_range_column_and_the_limit_counts_hidden_peers() {
    let mut fixed = loads(1, 900);
    (fixed.items[0].range, fixed.items[0].readers) = (None, Vec::new());
    let ran = mesh(&node([Reply::ok(&fixed)]), "shards top --limit 1").await;
    let end = "and 2 more peers at 60% or less\n\nSHARD     LOAD  OWNER\norders/0  900   p0\n";
    assert!(ran.out.ends_with(end), "{}", ran.out);
}

#[tokio::test]
async fn json_is_the_response_and_names_are_the_shards() {
    let response = loads(2, 900);
    let node = node([Reply::ok(&response)]);
    let json: serde_json::Value = serde_json::from_str(&mesh(&node, "shards top -o json").await.out).unwrap();
    assert_eq!(json, proto::json::to_value(&response).unwrap());
    let names = mesh(&node, "shards top -o name").await.out;
    assert_eq!(names, "shard/orders/0\nshard/orders/1\n");
}

#[tokio::test]
async fn missing_load_and_missing_shards_are_explained() {
    let mut unreported = loads(1, 0);
    unreported.items[0].load = None;
    for (response, advice) in [
        (unreported, "has to call `record`"),
        (loads(0, 0), "There are no shards"),
    ] {
        let ran = mesh(&node([Reply::ok(&response)]), "shards top").await;
        assert!(ran.exit == 0 && ran.out.contains(advice), "{}", ran.out);
    }
}

#[tokio::test]
async fn bad_limits_and_intervals_are_usage_errors() {
    let node = node([]);
    for flags in [
        "--limit 0",
        "--limit 1001",
        "--interval 99ms",
        "--interval -1s",
        "--once --for 1s",
    ] {
        assert_eq!(mesh(&node, &format!("shards top {flags}")).await.exit, 2, "{flags}");
    }
    assert!(node.asked().is_empty());
}

#[tokio::test]
async fn screen_fits_the_terminal_outlasts_a_silent_leader_and_ends_on_a_final_error() {
    let (before, after) = (Reply::ok(&loads(40, 900)), Reply::ok(&loads(40, 777)));
    // Three attempts take longer than one refresh may.
    let silence = std::iter::repeat_n(Reply::Silence, 3);
    let node = node([before].into_iter().chain(silence).chain([after, not_found()]));
    let (exit, frames) = on_screen(&node, "--interval 100ms").await;
    let (first, last) = (frames.first().unwrap(), frames.last().unwrap());
    assert!(first.contains("orders/0  900") && first.contains('■'), "{first}");
    assert_eq!(first.lines().count(), 15, "{first}");
    assert!(first.lines().all(|line| line.chars().count() <= 60), "{first}");
    let stale = frames.iter().find(|frame| frame.contains("Not live"));
    assert!(stale.is_some_and(|frame| frame.contains("orders/0  900")), "{frames:?}");
    assert!(last.contains("orders/0  777") && !last.contains("Not live"), "{last}");
    assert!(exit == 1 && last.contains("there is no namespace"), "{exit}: {last}");
}

#[tokio::test]
async fn screen_ends_after_its_duration_or_after_one_frame_with_once() {
    for flags in ["--for 100ms", "--once"] {
        let (exit, frames) = on_screen(&node([Reply::ok(&loads(3, 900))]), flags).await;
        assert_eq!((exit, frames.len()), (0, 1), "{flags}: {frames:?}");
    }
}
