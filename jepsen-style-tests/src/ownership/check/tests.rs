use super::*;

/// Returns a write of the key `k`. The times are milliseconds: asked, granted, written.
fn write(peer: &str, process: u32, token: (u64, u64), times: [u64; 3]) -> Write {
    let [asked_us, granted_us, written_us] = times.map(|ms| ms * 1_000);
    Write {
        peer: peer.into(),
        process,
        key: "k".into(),
        token,
        asked_us,
        granted_us,
        written_us,
        lease_s: 10,
    }
}

/// A hand-over, a restart under the same name, and an emergency failover, in which the shard's epoch may fall.
fn correct() -> Vec<Write> {
    vec![
        write("rust", 1, (1, 5), [0, 1, 300]),
        write("rust", 1, (1, 5), [300, 301, 600]),
        write("python", 2, (1, 6), [700, 701, 900]),
        write("python", 2, (1, 6), [900, 901, 1_200]),
        write("python", 3, (1, 7), [12_000, 12_001, 12_300]),
        write("rust", 1, (2, 6), [30_000, 30_001, 30_300]),
    ]
}

fn checked(writes: &[Write]) -> Record {
    checked_with(writes, &BTreeSet::new())
}

fn checked_with(writes: &[Write], overlapping: &BTreeSet<String>) -> Record {
    let mut record = Record::default();
    let expected = Expectations {
        workload: "ownership",
        keys: &["k".into()],
        overlapping,
        peers: &["rust".into(), "python".into()],
        healed_us: 25_000_000,
        ended_us: 85_000_000,
    };
    check(writes, &expected, &mut record);
    record
}

/// Plants a bug. Returns each broken guarantee, with the milliseconds at which the steps of its history begin.
fn planted(plant: impl FnOnce(&mut Vec<Write>)) -> Vec<(String, Vec<u64>)> {
    let mut writes = correct();
    plant(&mut writes);
    let violations = checked(&writes).violations.into_iter();
    violations
        .map(|found| {
            (
                found.guarantee,
                found.history.iter().map(|step| step.from_us / 1_000).collect(),
            )
        })
        .collect()
}

fn only(guarantee: &str, steps: [u64; 2]) -> [(String, Vec<u64>); 1] {
    [(guarantee.to_owned(), steps.into())]
}

#[test]
fn correct_history_passes_with_one_span_per_tenure() {
    let record = checked(&correct());
    assert!(record.passed(), "{record:?}");
    let tenures = record.owners.iter();
    let tenures: Vec<_> = tenures.map(|span| (&*span.label, span.until_us / 1_000)).collect();
    assert_eq!(
        tenures,
        [("rust", 600), ("python", 1_200), ("python", 12_300), ("rust", 30_300)]
    );
}

#[test]
fn overlap_allows_two_owners_but_no_shared_token() {
    let overlapping = BTreeSet::from(["k".to_owned()]);
    let mut writes = correct();
    writes.insert(3, write("rust", 1, (1, 5), [800, 801, 1_000]));
    assert_eq!(checked(&writes).violations.len(), 2);
    assert!(checked_with(&writes, &overlapping).passed());

    writes[3].token = (1, 6);
    let violations = checked_with(&writes, &overlapping).violations;
    assert_eq!(violations[0].guarantee, "one writer per token");
}

#[test]
fn hand_over_that_does_not_wait_for_a_request_is_two_owners() {
    let found = planted(|writes| writes[1].written_us = 750_000);
    assert_eq!(found, only("one owner per key", [300, 700]));
}

#[test]
fn overlap_is_found_behind_a_shorter_request_of_the_same_process() {
    let found = planted(|writes| writes[0].written_us = 750_000);
    assert_eq!(found, only("one owner per key", [0, 700]));
}

#[test]
fn old_owner_that_serves_beyond_its_lease_is_a_falling_token() {
    let found = planted(|writes| writes.push(write("rust", 1, (1, 5), [5_000, 5_001, 5_100])));
    assert_eq!(found, only("tokens never fall", [900, 5_000]));
}

#[test]
fn failover_that_keeps_the_epoch_is_a_falling_token() {
    let found = planted(|writes| writes[5].token = (1, 4));
    assert_eq!(found, only("tokens never fall", [12_000, 30_000]));
}

#[test]
fn new_owner_or_new_process_under_the_old_token_is_a_shared_token() {
    let found = planted(|writes| writes[2..4].iter_mut().for_each(|write| write.token = (1, 5)));
    assert_eq!(found, only("one writer per token", [300, 700]));
    let found = planted(|writes| writes[4].token = (1, 6));
    assert_eq!(found, only("one writer per token", [900, 12_000]));
}

#[test]
fn key_without_a_claim_after_the_faults_is_unserved() {
    // The request was granted before the faults ended.
    let found = planted(|writes| writes[5] = write("rust", 1, (2, 6), [24_000, 24_001, 30_300]));
    assert_eq!(found, only("every shard is served again", [24_000, 25_000]));
}

#[test]
fn process_that_freezes_with_a_valid_claim_may_write_late() {
    for times in [[1_200, 1_201, 20_000], [1_200, 12_100, 12_200]] {
        let mut writes = correct();
        writes.insert(5, write("python", 2, (1, 6), times));
        let record = checked(&writes);
        assert!(record.passed(), "{record:?}");
        assert!(record.checked[0].contains("; 1 writes arrived after"), "{record:?}");
    }
}

#[test]
fn frozen_process_is_the_only_owner_for_the_drift_after_its_claim() {
    let frozen = |asked| planted(|writes| writes.push(write("python", 2, (1, 6), [asked, asked, 20_000])));
    assert_eq!(frozen(11_000), []);
    assert_eq!(frozen(11_100), only("one owner per key", [11_100, 12_000]));
}

#[test]
fn run_without_a_change_of_owner_or_without_one_sdk_does_not_count() {
    let mut writes = correct();
    writes.retain(|write| write.peer == "rust");
    let record = checked(&writes);
    assert_eq!(record.violations, []);
    let missing = [
        "ownership: no key changed its owner",
        "ownership: python never owned a key",
    ];
    assert_eq!(record.missing, missing);
}
