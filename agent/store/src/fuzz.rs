//! Feeds the readers of a store with objects and names that someone has tampered with.

use std::{fs, os::unix::fs::symlink, path::Component, sync::Arc};

use chaos_fuzz::Target;

use crate::{
    KeyName,
    capture::Folder,
    layout::{Kind, Order, Pack, PieceName, Place, Reservation},
    outgoing::Outgoing,
    piece::{Audience, Reader, Records, seal, split_off_data, unseal},
    simulation::WATCHER,
    tree::Tree,
};

const NAME: &str = "name";

struct Samples {
    /// The payload of an index, and then those of its changes.
    payloads: Vec<Vec<u8>>,
    objects: Vec<Vec<u8>>,
    names: Vec<Vec<u8>>,
}

fn samples() -> Samples {
    let disk = tempfile::tempdir().unwrap();
    let key = KeyName::of(b"k").unwrap();
    let dir = disk.path();
    fs::create_dir_all(dir.join("a/b")).unwrap();
    fs::write(dir.join("a/b/file"), [7; 20_000]).unwrap();
    fs::hard_link(dir.join("a/b/file"), dir.join("hard")).unwrap();
    symlink("..", dir.join("c")).unwrap();

    let piece = PieceName {
        place: Place { run: 1, number: 2 },
        time_ms: 3,
        kind: Kind::Index,
        before: Some(Place { run: 1, number: 1 }),
        is_before_final: true,
    };
    let mut folder = Folder::new(dir, dir, Tree::default(), &Arc::default(), &WATCHER).unwrap();
    let changes = folder.snapshot().unwrap();
    Outgoing::piece(&key, piece, &mut folder.tree, changes);
    let mut payloads = vec![
        Records::whole(&folder.tree, Audience::Cache)
            .into_payload(&folder.tree, &[])
            .to_vec(),
    ];

    fs::write(dir.join("hard"), [[7; 4_096], [0; _], [8; _]].concat()).unwrap();
    fs::rename(dir.join("a"), dir.join("d")).unwrap();
    let records = folder.snapshot().unwrap().unwrap().records;
    folder.tree.packs.push(folder.tree.packs[0]);
    payloads.push(records.into_payload(&folder.tree, b"data").to_vec());

    let reservation = Reservation { run: 1, nonce: 2 }.to_string();
    let others = [
        "given/0000000000005-000000ff.0",
        "orders/k/0000000000005-000000ff.files",
    ]
    .map(str::to_owned);
    let names = [piece.to_string(), Pack::Data(piece.place, 1).to_string(), reservation];
    Samples {
        objects: payloads.iter().map(|payload| seal(NAME, payload).into()).collect(),
        payloads,
        names: names.into_iter().chain(others).map(String::into_bytes).collect(),
    }
}

/// Whatever is accepted stays inside its folder, and can be restored without a panic.
fn read_payload(samples: &Samples, payload: &[u8]) {
    split_off_data(payload.to_vec().into()).ok();
    let mut reader = Reader::default();
    reader
        .apply(samples.payloads[0].clone().into(), Audience::Store)
        .unwrap();
    if reader.apply(payload.to_vec().into(), Audience::Cache).is_err() {
        return;
    }

    let tree = reader.tree;
    for (name, node) in tree.iter() {
        assert!(
            name.as_path()
                .components()
                .all(|part| matches!(part, Component::Normal(_)))
        );
        assert!(tree.has_parent_of(name));
        let Some(file) = node.file() else { continue };
        assert!(file.blocks.is_sorted_by(|one, next| one.number < next.number));
        assert!(file.blocks.iter().all(|block| file.bytes_of(block.number) > 0));
    }
    assert_eq!(tree.needed_bytes().len(), tree.packs.len());
}

#[test]
fn decoders_survive_whatever_comes() {
    let targets: [Target<Samples>; _] = [
        Target::new(
            "payload",
            |samples| &samples.payloads,
            |samples, _, bytes| read_payload(samples, bytes),
        ),
        Target::new(
            "object",
            |samples| &samples.objects,
            |samples, _, bytes| {
                assert!(unseal(NAME, bytes).is_err() || samples.objects.iter().any(|object| object == bytes));
                // An intruder in the store can compute a checksum too.
                let rest = bytes.get(12..).unwrap_or_default();
                unseal(NAME, &[b"MKF1", &crate::piece::checksum(NAME, rest)[..], rest].concat()).ok();
            },
        ),
        Target::new(
            "name",
            |samples| &samples.names,
            |_, _, bytes| {
                let name = String::from_utf8_lossy(bytes);
                assert!(Pack::parse(&name).is_none_or(|pack| pack.to_string() == name));
                assert!(Order::parse(&name).is_none_or(|order| order.to_string() == name));
                assert!(Reservation::parse(&name).is_none_or(|reservation| reservation.to_string() == name));
            },
        ),
    ];
    chaos_fuzz::run(&samples(), &targets, 60_000);
}
