use super::{
    super::{Call, Change},
    *,
};

/// Checks one peer that increments a key at 0, 10, 20 … µs, each time under a new token and from the next source.
fn checked(resizes: bool, sources: &[Source], error: Option<&str>, fault: Fault) -> Record {
    checked_with_tokens(resizes, sources, error, fault, |index| (1, index))
}

fn checked_with_tokens(
    resizes: bool,
    sources: &[Source],
    error: Option<&str>,
    fault: Fault,
    token: fn(u64) -> (u64, u64),
) -> Record {
    let (mut history, key) = (History::default(), format!("{ELASTIC}/0/0"));
    for (index, &source) in (0..).zip(sources) {
        let change = Change {
            update: index as usize,
            value: index + 1,
            peer: "a".to_owned(),
            process: 1,
            source,
        };
        let call = Call {
            key: key.clone(),
            token: token(index),
            change: Some(change),
        };
        history.apply(call, index * 10);
    }
    history.calls.push(RoutedCall {
        key,
        began_us: 10,
        ended_us: 20,
        error: error.map(str::to_owned),
    });
    let mut record = Record::default();
    record.faults.push(Span {
        lane: fault.to_string(),
        from_us: 14,
        until_us: 16,
        ..Span::default()
    });
    check(&history, &[("a".to_owned(), resizes)], &mut record);
    record
}

fn guarantees(record: &Record) -> Vec<&str> {
    record.violations.iter().map(|found| &*found.guarantee).collect()
}

const KEPT: [Source; 2] = [Source::Store, Source::Memory];

#[test]
fn failed_call_is_a_violation_under_kills_but_not_during_the_loss_of_a_region() {
    assert!(checked(true, &KEPT, None, Fault::KillMember).passed());
    let failed = |fault| checked(true, &KEPT, Some("too late"), fault);
    assert_eq!(guarantees(&failed(Fault::KillMember)), ["no failed call"]);
    assert!(failed(Fault::RegionLoss).passed());
}

#[test]
fn entry_that_a_resize_drops_is_a_violation_only_with_resize() {
    let dropped = [Source::Store, Source::Memory, Source::StoreAfterResize];
    let found = checked(true, &dropped, None, Fault::KillLeader);
    assert_eq!(guarantees(&found), ["no entry lost to a resize"]);
    assert!(checked(true, &dropped, None, Fault::RegionLoss).passed());
    assert!(checked(false, &dropped, None, Fault::KillLeader).passed());
    assert!(checked_with_tokens(true, &dropped, None, Fault::KillLeader, |index| (index, 1)).passed());
}

#[test]
fn peer_that_met_no_resize_does_not_count() {
    for resizes in [true, false] {
        let record = checked(resizes, &[Source::Store, Source::Store], None, Fault::KillLeader);
        assert_eq!((record.violations.len(), record.missing.len()), (0, 1));
    }
}
