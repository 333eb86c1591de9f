//! The return of a superseded active cluster.

use futures::future::join_all;
use proto::v1::ListTailRequest;
use statemachine::{Epoch, Role, Seize, TimelineId};
use tokio::time::sleep;

use crate::world::{World, id, register, secs, soon};

#[tokio::test(start_paused = true)]
async fn returned_active_follows_and_all_its_unreplicated_writes_are_listed() {
    let world = World::pair(1, 1).await;
    world.isolate("a");
    let fork = world.revision("a");
    let write = |cluster, n: u64| world.propose(cluster, register(&format!("cut{n}")), Some(format!("key{n}")));
    for hundred in 0..100 {
        join_all((0..100).map(|n| write("a", hundred * 100 + n))).await;
    }
    sleep(secs(1)).await;
    let view = world.leader("b").raft.view();
    let (from, voters) = (
        view.state().mesh.term(),
        view.state().mesh.topology().unwrap().voters.version,
    );
    world
        .commit(
            "b",
            Seize {
                cluster: id("b"),
                epoch: Epoch(1026),
                timeline: TimelineId(9),
                from,
                voters,
                manual: true,
            },
        )
        .await;
    write("b", 17).await;
    let active = &world.leader("b").replication;
    let list = async |cursor| {
        let request = ListTailRequest {
            limit: 700,
            cursor,
            ..Default::default()
        };
        active.tail(request, soon()).await.unwrap()
    };
    assert_eq!(list(String::new()).await.unwrap().unreachable, ["a"]);

    world.heal();
    world.level("b", "a").await;
    world
        .until(5, "the end of the fence", || {
            world.leader("a").raft.view().state().role() == Role::Passive
        })
        .await;
    assert_eq!(active.local_status().next, "mesh replication tail");
    let mut page = list(String::new()).await.unwrap();
    let mut items = page.items;
    write("b", 9_999).await;
    while !page.next_cursor.is_empty() {
        page = list(page.next_cursor).await.unwrap();
        items.extend(page.items);
    }
    assert!(items.iter().map(|item| item.revision).eq(fork + 1..=fork + 10_000));
    assert_eq!(
        (items[17].first_revision, items[17].last_revision),
        (fork + 1, fork + 10_000)
    );
    let repeated: Vec<_> = items
        .iter()
        .filter(|item| item.applied_since)
        .map(|item| &item.key)
        .collect();
    assert_eq!(repeated, ["key17", "key9999"]);
    let line = api_records::tail::to_line(&items[17]).unwrap();
    assert_eq!(api_records::tail::from_line(line.as_bytes()).unwrap(), items[17]);
    assert!(list("a~b~c".into()).await.is_err());
}
