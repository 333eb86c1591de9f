//! Golden encodings of the commands, records and rows of a mesh with several clusters.

use std::fmt::Write as _;

use statemachine::{
    AbortFailover, ImportTail,
    codec::{self, Format},
};

use super::*;
use crate::encodings::{golden, hex};

#[test]
fn encodings_of_regions() {
    let (mut a, mut b) = with_lease(pair_from(World::at_level(3)), Some("w.example:1"));
    let import = ImportTail {
        tail: "t1".to_owned(),
        units: vec![applied(&mut a.clone(), register(1)).bytes.to_vec()],
        last: true,
    };
    fail_over(&mut a, &mut b);
    b.run(reclaim(&b).into()).unwrap();
    let operation = freeze(&mut b, &mut a);
    let commands: [Command; 13] = [
        witness(Some("w.example:1")).into(),
        enroll("west").into(),
        progress(Some(Revision(3))).into(),
        ChangeVoters {
            next: voters(&a).current.clone(),
            version: voters(&a).version,
        }
        .into(),
        SettleVoters {
            version: voters(&a).version,
        }
        .into(),
        begin(&a, "c1").into(),
        Freeze { operation: running(&a) }.into(),
        AbortFailover {
            operation: running(&a),
            why: "late".to_owned(),
        }
        .into(),
        hand_over(&a).into(),
        FinishFailover { operation }.into(),
        seize(&a).into(),
        reclaim(&a).into(),
        import.clone().into(),
    ];
    let mut text = String::new();
    for command in commands {
        assert_eq!(command.handler().min_feature_level(), 3);
        writeln!(
            text,
            "{} {}",
            command.handler().action(),
            hex(&codec::encode(Format::Entry, &command))
        )
        .unwrap();
    }
    fence(&mut a, term(1026, 0), FenceCause::Recovered);
    change_cluster(&mut a, |stamp| cluster::Command::Vote {
        stamp,
        epoch: Epoch(2049),
        candidate: id("c1"),
    });
    a.run(seize(&a).into()).unwrap();
    applied(&mut a, import);
    fence(&mut a, term(2050, 0), FenceCause::Superseded { by: id("west") });
    let batch = Entry::Batch(Batch {
        level: 3,
        entries: items_after(&a, head(&b)),
    });
    writeln!(text, "batch {}", hex(&codec::encode(Format::Entry, &batch))).unwrap();
    // The batch's chain covers the bytes of all earlier units.
    for table in [Table::Records, Table::Cluster] {
        for (key, value) in &a.rows[&table] {
            writeln!(text, "{table:?} {} {}", hex(key), hex(value)).unwrap();
        }
    }
    golden("level-3-regions.txt", &text);
}
