use super::*;

#[test]
fn checker_finds_every_planted_bug() {
    let mut history = History::default();
    let mut held = RecordSet::new();
    for (revision, ids) in [
        (2, vec!["a"]),
        (3, vec!["b", "c"]),
        (5, vec!["a"]),
        (7, vec!["a", "b"]),
        (8, vec!["d"]),
    ] {
        let changes = ids.into_iter().map(|id| {
            let key = ("peer".to_owned(), id.to_owned());
            let before = held.get(&key).cloned();
            // An existing record is deleted, except `a` at revision 5.
            let after = (revision == 5 || before.is_none()).then(|| peer(id, revision));
            match &after {
                Some(after) => held.insert(key.clone(), after.clone()),
                None => held.remove(&key),
            };
            Change::selected(&key, &before, &after, |_| true).unwrap()
        });
        let unit = Unit {
            revision,
            timeline: "7".into(),
            action: "peers.patch".into(),
            target: String::new(),
            actor: "alice".into(),
            reason: String::new(),
            ticket: String::new(),
            request_id: revision.to_string(),
            mesh_time_ms: revision * 10,
            changes: changes.collect(),
        };
        history.units.insert(revision, unit);
        history.head = revision;
    }
    let unit = |revision: u64| WatchEvent::Unit(history.units[&revision].clone());
    let records = |revision| history.at(revision).into_values().collect::<Vec<_>>();
    let good = vec![
        WatchEvent::Begun(1),
        unit(2),
        unit(3),
        WatchEvent::Progress(4),
        WatchEvent::Begun(4),
        WatchEvent::Progress(4),
        unit(5),
        WatchEvent::Refused("unavailable".into()),
        WatchEvent::Begun(5),
        unit(7),
        unit(8),
    ];
    let end = history.check(&good, 8).unwrap();
    assert_eq!((&end, end.len()), (&held, 2));
    assert_eq!(history.check(&good[..9], 6).unwrap(), history.at(6));
    // Events after the revision are ignored.
    assert_eq!(history.check(&good, 5).unwrap(), history.at(5));
    history.finds_plants(&good, 8);

    // A watcher may restart with a snapshot only after a refusal that requires it.
    let anew = |before: WatchEvent, snapshot: Vec<Record>| {
        let told = [
            &good[..2],
            &[before, WatchEvent::Begun(7), WatchEvent::Snapshot(7, snapshot), unit(8)],
        ]
        .concat();
        history.check(&told, 8)
    };
    let compacted = || WatchEvent::Refused("compacted".into());
    anew(compacted(), records(7)).unwrap();
    let found = |told: Result<RecordSet, Mismatch>, why: &str| {
        let found = told.expect_err(why).problem;
        assert!(found.contains(why), "{why}: {found}");
    };
    found(anew(WatchEvent::Refused("future".into()), records(7)), "resumes from 7");
    // A refusal's token may have a later revision if nothing changed up to there.
    let ahead = |at| {
        [
            &good[..3],
            &[WatchEvent::Refused("unavailable".into()), WatchEvent::Begun(at)],
            &good[6..],
        ]
        .concat()
    };
    history.check(&ahead(4), 8).unwrap();
    found(history.check(&ahead(5), 8), "resumes from 5");
    found(anew(compacted(), records(5)), "is wrong in");
    found(anew(compacted(), Vec::new()), "is wrong in");
    found(anew(compacted(), [records(7), records(7)].concat()), "twice");
    found(history.check(&[], 8), "nothing was delivered");
    found(history.check(&good[1..], 8), "before a watch has begun");
    found(
        history.check(&[&good[..3], &[WatchEvent::Progress(1)]].concat(), 8),
        "progress to 1 after 3",
    );
}

#[test]
fn snapshot_shows_all_shards_with_one_epoch_that_has_not_fallen() {
    let shard = |shard, mesh_epoch| {
        let token = Some(v1::FencingToken {
            mesh_epoch,
            shard_epoch: 1,
        });
        let shard = v1::Shard {
            shard,
            token,
            ..Default::default()
        };
        Record {
            record: Some(v1::audit_record::record::Record::Shard(shard)),
        }
    };
    let changes = [shard(0, 1), shard(1, 2)].map(|record| {
        let (kind, id) = key(&record);
        v1::audit_record::Change {
            kind,
            id,
            before: None,
            after: Some(record),
        }
    });
    let mut history = History::default();
    history.push(&AuditRecord {
        revision: 1,
        changes: changes.into(),
        ..Default::default()
    });
    for (first, second, is_right) in [(2, 2, true), (3, 3, true), (1, 2, false), (1, 1, false)] {
        let told = [
            WatchEvent::Begun(1),
            WatchEvent::Snapshot(1, vec![shard(0, first), shard(1, second)]),
        ];
        assert_eq!(history.check(&told, 1).is_ok(), is_right, "epochs {first} and {second}");
    }
}

/// Returns a peer that differs in each revision.
fn peer(id: &str, revision: u64) -> Record {
    let peer = v1::Peer {
        id: id.into(),
        changed_revision: revision,
        ..Default::default()
    };
    Record {
        record: Some(v1::audit_record::record::Record::Peer(peer)),
    }
}
