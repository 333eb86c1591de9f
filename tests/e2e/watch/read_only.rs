//! Watches on a read-only node: it serves them, and ends them if it is cut off.

use harness::{
    Mesh, Network, SOON,
    api::{
        history::History,
        records::{register, unique},
        watchers::{Form, Watcher},
    },
    wait_until,
};

const READ_ONLY: u64 = 4;

#[test]
#[cfg_attr(missing = "namespaces", ignore = "needs namespaces")]
fn watchers_leave_a_read_only_node_that_is_cut_off_and_miss_nothing() {
    let name = "watch::read_only::watchers_leave_a_read_only_node_that_is_cut_off_and_miss_nothing";
    let Some(network) = Network::enter(name, 4).unwrap() else {
        return;
    };
    let mut mesh = Mesh::prepare(3, Some(network), Vec::new()).unwrap();
    mesh.bootstrap().unwrap();
    let token = mesh.scratch().join("read-only.token");
    let invite = [
        "members",
        "invite",
        "4",
        "--read-only",
        "--out",
        token.to_str().unwrap(),
    ];
    mesh.mesh(invite).ok().unwrap();
    mesh.new_node_in_slot(READ_ONLY, READ_ONLY).unwrap();
    mesh.join(READ_ONLY, &token).unwrap();
    mesh.wait_ready(READ_ONLY, SOON).unwrap();
    let moves = Watcher::moves(&mesh, READ_ONLY, Form::Grpc);
    let stays = Watcher::stays(&mesh, READ_ONLY, Form::Sse2);
    let first = register(&mesh, &unique("seen")).changed_revision;
    for watcher in [&moves, &stays] {
        watcher.reaches(first);
        assert_eq!(watcher.streams(), 1);
    }

    mesh.network().unwrap().isolate(READ_ONLY).unwrap();
    // The node ends the stream, and then refuses to resume it.
    wait_until(SOON, "an ended stream", || stays.refusals().len() >= 2).unwrap();
    let last = register(&mesh, &unique("missed")).changed_revision;
    moves.reaches(last);
    assert!(stays.reached() < last);

    mesh.network().unwrap().reconnect(READ_ONLY).unwrap();
    stays.reaches(last);
    let history = History::read(&mesh);
    for watcher in [moves, stays] {
        assert!(watcher.refusals().iter().all(|code| code == "unavailable"));
        watcher.check(&history, last);
    }
    mesh.stop().unwrap();
}
