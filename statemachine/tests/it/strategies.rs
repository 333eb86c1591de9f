//! Strategies fill every seat, bound the loads, move no more than needed, and are deterministic.

use std::cell::Cell;

use meshkit_statemachine::strategy::{
    Bounds, Locality, Map, Member, Pinned, Rendezvous, Ring, Strategy, assign, assign_while, shard_of, shard_seed,
};
use proptest::prelude::*;

use crate::encodings::golden;

/// Returns members `m-<name>`, assigned to zones round-robin.
fn members(names: impl IntoIterator<Item = usize>, zones: usize) -> Vec<Member> {
    let mut members: Vec<Member> = names
        .into_iter()
        .map(|name| Member {
            id: format!("m-{name}"),
            weight: 100,
            region: format!("region-{}", name % 2),
            zone: format!("zone-{}", name % zones),
            accepts_shards: true,
        })
        .collect();
    members.sort_by(|one, other| one.id.cmp(&other.id));
    members
}

fn seeds(shards: u32) -> Vec<u64> {
    (0..shards).map(|shard| shard_seed("orders", shard)).collect()
}

/// Translates a map to the indexes of another member list.
fn moved_over(map: &Map, from: &[Member], to: &[Member]) -> Map {
    let seat = |seat: &Option<usize>| seat.and_then(|member| to.iter().position(|other| other.id == from[member].id));
    Map {
        owners: map.owners.iter().map(seat).collect(),
        replicas: map.replicas.iter().map(seat).collect(),
        pinned: Vec::new(),
    }
}

fn holders(map: &Map, shard: usize, replicas: usize) -> Vec<usize> {
    let copies = &map.replicas[shard * replicas..(shard + 1) * replicas];
    [map.owners[shard]].iter().chain(copies).copied().flatten().collect()
}

/// Counts the changed owners, and the newly created copies.
fn moves(before: &Map, after: &Map, replicas: usize) -> (u64, u64) {
    let owners = before
        .owners
        .iter()
        .zip(&after.owners)
        .filter(|(before, after)| before != after);
    let copies = (0..after.owners.len()).map(|shard| {
        let had = holders(before, shard, replicas);
        let has = holders(after, shard, replicas);
        has.iter().filter(|member| !had.contains(member)).count()
    });
    (owners.count() as u64, copies.sum::<usize>() as u64)
}

fn loads(seats: &[Option<usize>], members: usize) -> Vec<u64> {
    let mut loads = vec![0; members];
    for member in seats.iter().flatten() {
        loads[*member] += 1;
    }
    loads
}

/// Returns the minimum number of moves for one kind of seat. It is the larger of two counts: seats that are empty or
/// above an upper bound, and seats missing below a lower bound.
fn needed<S: Strategy>(seats: &[Option<usize>], members: &[Member]) -> u64 {
    let total = members.iter().map(|member| u64::from(member.weight)).sum();
    let bounds = members
        .iter()
        .map(|member| Bounds::new(seats.len() as u64, u64::from(member.weight), total, S::SLACK_PERCENT));
    let (mut above, mut below) = (0, 0);
    for (load, bounds) in loads(seats, members.len()).into_iter().zip(bounds) {
        above += load.saturating_sub(bounds.max);
        below += bounds.min.saturating_sub(load);
    }
    let empty = seats.iter().filter(|seat| seat.is_none()).count() as u64;
    below.max(above + empty)
}

/// Asserts that every seat is filled, no member holds a shard twice, and no member is above its bound.
fn check_sound<S: Strategy>(map: &Map, members: &[Member], replicas: usize, what: &str) {
    for shard in 0..map.owners.len() {
        let mut all = holders(map, shard, replicas);
        assert_eq!(all.len(), replicas + 1, "{what}: shard {shard}");
        all.sort_unstable();
        all.dedup();
        assert_eq!(all.len(), replicas + 1, "{what}: shard {shard} is held twice by one");
    }
    let total = members.iter().map(|member| u64::from(member.weight)).sum();
    for (kind, seats) in [("owners", &map.owners), ("replicas", &map.replicas)] {
        for (member, load) in members.iter().zip(loads(seats, members.len())) {
            let bounds = Bounds::new(seats.len() as u64, u64::from(member.weight), total, S::SLACK_PERCENT);
            assert!(load <= bounds.max, "{what}: {load} {kind} at {member:?}, {bounds:?}");
        }
    }
}

/// Applies one change of the members, and checks how much it moved.
fn change<S: Strategy>(
    make: impl Fn(&[Member]) -> S,
    (from, map): (&[Member], &Map),
    to: &[Member],
    replicas: usize,
    what: &str,
) -> Map {
    let seeds = seeds(u32::try_from(map.owners.len()).unwrap());
    let before = moved_over(map, from, to);
    let after = assign(&make(to), to, &seeds, replicas, &before);
    check_sound::<S>(&after, to, replicas, what);
    assert_eq!(
        assign(&make(to), to, &seeds, replicas, &after),
        after,
        "{what}: settles at once"
    );
    let (owners, copies) = moves(&before, &after, replicas);
    let fewest = needed::<S>(&before.owners, to);
    assert!(
        owners * 100 <= fewest * 105,
        "{what}: {owners} owners moved, {fewest} had to"
    );
    // An owner that moves for balance creates a new copy, unless the target held a replica.
    let fewest = needed::<S>(&before.owners, to) + needed::<S>(&before.replicas, to);
    assert!(
        copies * 100 <= fewest * 105,
        "{what}: {copies} copies moved, {fewest} had to"
    );
    after
}

/// Peers join, leave and return.
fn churn<S: Strategy>(
    name: &str,
    make: impl Fn(&[Member]) -> S,
    count: usize,
    replicas: usize,
    shards: u32,
    lost: usize,
) {
    let zones = 5;
    let all = members(0..count, zones);
    let first = assign(&make(&all), &all, &seeds(shards), replicas, &Map::default());
    check_sound::<S>(&first, &all, replicas, name);
    let fewer = members((0..count).filter(|member| *member != lost), zones);
    let without = change(&make, (&all, &first), &fewer, replicas, &format!("{name}: one leaves"));
    let back = change(
        &make,
        (&fewer, &without),
        &all,
        replicas,
        &format!("{name}: it comes back"),
    );
    let more = members(0..count + 1, zones);
    change(&make, (&all, &back), &more, replicas, &format!("{name}: one joins"));
    let mut heavier = all.clone();
    heavier[0].weight = 150;
    change(
        &make,
        (&all, &back),
        &heavier,
        replicas,
        &format!("{name}: one gets heavier"),
    );
}

/// The heavier member already has replicas of some shards that it receives. The previous owners take over those
/// replicas.
#[test]
fn an_owner_and_a_copy_that_change_places_move_no_data() {
    churn("rendezvous", Rendezvous::new, 25, 2, 2_750, 8);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 16, ..ProptestConfig::default() })]

    /// With at least 100 shards per peer, max/mean <= 1.10 (ring 1.25), and moves are at most 1.05 times the minimum.
    #[test]
    fn loads_are_bounded_and_little_moves(
        count in 5_usize..40,
        replicas in 0_usize..3,
        each in 100_u32..200,
        lost in any::<prop::sample::Index>(),
    ) {
        // Zones have equal size. Otherwise zone spreading and balance would conflict.
        let count = count * 5;
        let shards = u32::try_from(count).unwrap() * each;
        let lost = lost.index(count);
        churn("rendezvous", Rendezvous::new, count, replicas, shards, lost);
        churn("ring", Ring::new, count, replicas, shards, lost);
        churn("locality", |members: &[Member]| Locality::new(members, ""), count, replicas, shards, lost);
    }

    /// Each member's number of shards is proportional to its weight.
    #[test]
    fn shares_are_proportional_to_weights(weights in prop::collection::vec(1_u32..400, 3..20)) {
        let total: u32 = weights.iter().sum();
        let mut all = members(0..weights.len(), 3);
        for (member, weight) in all.iter_mut().zip(&weights) {
            member.weight = *weight;
        }
        let shards = (total * 2).min(8_000);
        let map = assign(&Rendezvous::new(&all), &all, &seeds(shards), 0, &Map::default());
        check_sound::<Rendezvous>(&map, &all, 0, "weighted");
    }

    /// With at least as many zones as holders, no two holders share a zone. Owners are in the preferred region.
    #[test]
    fn zones_and_regions_are_kept(count in 4_usize..30, replicas in 1_usize..3) {
        let all = members(0..count * 3, 3);
        let map = assign(&Locality::new(&all, "region-1"), &all, &seeds(600), replicas, &Map::default());
        for shard in 0..600 {
            let mut places: Vec<_> = holders(&map, shard, replicas)
                .iter()
                .map(|member| (&all[*member].region, &all[*member].zone))
                .collect();
            prop_assert_eq!(places[0].0.as_str(), "region-1");
            places.sort_unstable();
            places.dedup();
            prop_assert_eq!(places.len(), replicas + 1);
        }
    }

    /// For any members and any previous map, even an invalid one, assignment does not panic and converges. Every shard
    /// has an owner if there is any member.
    #[test]
    fn any_previous_map_is_accepted(
        count in 0_usize..6,
        replicas in 0_usize..4,
        width in 0_usize..4,
        before in prop::collection::vec(prop::option::of(0_usize..9), 0..120),
    ) {
        let all = members(0..count, 2);
        let owners: Vec<_> = before.iter().take(24).copied().collect();
        let copies: Vec<_> = before.iter().skip(24).take(24 * width).copied().collect();
        let before = Map { owners, replicas: copies, pinned: Vec::new() };
        let strategy = Rendezvous::new(&all);
        let map = assign(&strategy, &all, &seeds(24), replicas, &before);
        for shard in 0..24 {
            let held = holders(&map, shard, replicas);
            prop_assert_eq!(held.len(), count.min(replicas + 1));
        }
        prop_assert_eq!(&assign(&strategy, &all, &seeds(24), replicas, &map), &map);
    }
}

#[test]
fn cancelled_assignment_stops_at_the_next_seat() {
    let (all, seeds) = (members(0..10, 5), seeds(1_000));
    let asked = Cell::new(0);
    let wanted = || {
        asked.set(asked.get() + 1);
        asked.get() <= 1_500
    };
    let strategy = Rendezvous::new(&all);
    assert_eq!(assign_while(&wanted, &strategy, &all, &seeds, 2, &Map::default()), None);
    assert_eq!(asked.get(), 1_501);
    let whole = assign_while(&|| true, &strategy, &all, &seeds, 2, &Map::default());
    assert_eq!(whole, Some(assign(&strategy, &all, &seeds, 2, &Map::default())));
}

/// A peer that accepts no shards keeps its own, and a pinned shard keeps its holders. The other peers share the rest.
#[test]
fn pinned_shards_and_non_accepting_members_keep_their_placement() {
    let mut all = members(0..10, 5);
    let seeds = seeds(1_000);
    let first = assign(&Rendezvous::new(&all), &all, &seeds, 1, &Map::default());
    all[3].accepts_shards = false;
    all.remove(7);
    let all_before = members(0..10, 5);
    let mut before = moved_over(&first, &all_before, &all);
    before.pinned = vec![Pinned::All; 50];
    let after = assign(&Rendezvous::new(&all), &all, &seeds, 1, &before);
    for shard in 0..1_000 {
        let stays = shard < 50 || before.owners[shard] == Some(3);
        assert!(!stays || before.owners[shard].is_none() || after.owners[shard] == before.owners[shard]);
        assert!(
            after.owners[shard] != Some(3) || before.owners[shard] == Some(3),
            "{shard}"
        );
    }
    let loads = loads(&after.owners, 9);
    let rest: u64 = loads
        .iter()
        .enumerate()
        .filter(|(member, _)| *member != 3)
        .map(|(_, load)| load)
        .sum();
    assert!(
        loads
            .iter()
            .enumerate()
            .all(|(member, load)| member == 3 || load * 8 * 100 <= rest * 110)
    );
}

/// The checks above detect an unbalanced map, and one that moves too much.
#[test]
fn checks_detect_planted_faults() {
    let all = members(0..10, 5);
    let seeds = seeds(1_000);
    let good = assign(&Rendezvous::new(&all), &all, &seeds, 1, &Map::default());
    let refused = |map: Map| std::panic::catch_unwind(|| check_sound::<Rendezvous>(&map, &all, 1, "planted")).is_err();
    assert!(!refused(good.clone()));
    let mut heavy = good.clone();
    heavy.owners.iter_mut().take(200).for_each(|owner| *owner = Some(0));
    assert!(refused(heavy));
    let mut double = good.clone();
    double.replicas[7] = double.owners[7];
    assert!(refused(double));
    let mut empty = good.clone();
    empty.owners[3] = None;
    assert!(refused(empty));
    let mut turned = good.clone();
    turned.owners.rotate_left(1);
    assert!(moves(&good, &turned, 1).0 > 500);
    assert_eq!(needed::<Rendezvous>(&good.owners, &all), 0);
}

/// Test vectors for clients in other languages: key to shard, and (previous map, members, strategy) to map.
#[test]
fn vectors() {
    use std::fmt::Write as _;
    let mut text = String::from("# key, number of shards: shard\n");
    for key in ["", "a", "order-4711", "Größe", "\0\u{1}"] {
        for shards in [1, 2, 1_000, 65_536] {
            writeln!(text, "{key:?} {shards}: {}", shard_of(key.as_bytes(), shards)).unwrap();
        }
    }
    let mut all = members(0..6, 3);
    all[1].weight = 250;
    let fewer: Vec<Member> = all.iter().filter(|member| member.id != "m-2").cloned().collect();
    let mut heavier = all.clone();
    heavier[0].weight = 400;
    let show = |map: &Map, members: &[Member]| -> String {
        let lines = (0..map.owners.len()).map(|shard| {
            let ids = holders(map, shard, 1)
                .into_iter()
                .map(|member| members[member].id.as_str());
            format!("{shard}: {}\n", ids.collect::<Vec<_>>().join(" "))
        });
        lines.collect()
    };
    type Make<'a> = &'a dyn Fn(&[Member], &Map, &[Member]) -> Map;
    let mut vectors = |name: &str, make: Make<'_>| {
        let first = make(&all, &Map::default(), &all);
        let next = make(&fewer, &first, &all);
        let shifted = make(&heavier, &first, &all);
        writeln!(
            text,
            "\n# {name}, no map before: shard: owner replica\n{}",
            show(&first, &all)
        )
        .unwrap();
        writeln!(text, "# {name}, m-2 gone\n{}", show(&next, &fewer)).unwrap();
        writeln!(text, "# {name}, m-0 four times as heavy\n{}", show(&shifted, &heavier)).unwrap();
    };
    let seeds = seeds(24);
    vectors("rendezvous", &|to, map, from| {
        assign(&Rendezvous::new(to), to, &seeds, 1, &moved_over(map, from, to))
    });
    vectors("ring", &|to, map, from| {
        assign(&Ring::new(to), to, &seeds, 1, &moved_over(map, from, to))
    });
    vectors("locality, region-0", &|to, map, from| {
        assign(
            &Locality::new(to, "region-0"),
            to,
            &seeds,
            1,
            &moved_over(map, from, to),
        )
    });
    golden("strategies.txt", &text);
}
