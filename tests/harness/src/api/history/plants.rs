//! Bugs to plant in a watcher's events, which test the checker.

use super::{Unit, WatchEvent};

/// Returns copies of a watcher's events with one planted bug each, and a phrase that the checker must report for it.
pub(super) fn plants(told: &[WatchEvent]) -> Vec<(&'static str, Vec<WatchEvent>)> {
    let units: Vec<usize> = (0..told.len())
        .filter(|at| matches!(told[*at], WatchEvent::Unit(_)))
        .collect();
    let torn = units.iter().copied().find(|at| match &told[*at] {
        WatchEvent::Unit(unit) => unit.changes.len() > 1,
        _ => false,
    });
    let (middle, torn) = (
        units[units.len() / 2],
        torn.expect("a revision that changes several records"),
    );
    let (after, last) = (units[units.len() / 2 + 1], *units.last().unwrap());
    let revision = |at: usize| match &told[at] {
        WatchEvent::Unit(unit) => unit.revision,
        other => panic!("{other:?} is no unit"),
    };
    let with = |edit: &dyn Fn(&mut Vec<WatchEvent>)| {
        let mut planted = told.to_vec();
        edit(&mut planted);
        planted
    };
    let change = |at: usize, edit: &dyn Fn(&mut Unit)| {
        with(&|told| {
            if let WatchEvent::Unit(unit) = &mut told[at] {
                edit(unit);
            }
        })
    };
    let skipped = revision(after);
    let again = match &told[last] {
        WatchEvent::Unit(unit) => WatchEvent::Unit(Unit {
            revision: unit.revision + 1_000_000,
            ..unit.clone()
        }),
        other => other.clone(),
    };
    // The next event reveals the gap: another revision, progress, or a stream that resumes elsewhere.
    let gap = "is missing before|overtook|resumes from";
    vec![
        (gap, with(&|told| drop(told.remove(middle)))),
        ("was never delivered", with(&|told| told.truncate(last))),
        (" after ", with(&|told| told.insert(middle + 1, told[middle].clone()))),
        (gap, with(&|told| told.swap(middle, after))),
        ("is torn", change(torn, &|unit| drop(unit.changes.pop()))),
        ("is not what happened", change(middle, &|unit| unit.actor.push('x'))),
        (
            "is not what happened",
            change(middle, &|unit| unit.changes[0].before = unit.changes[0].after.clone()),
        ),
        ("is not what happened", change(torn, &|unit| unit.changes.swap(0, 1))),
        ("never happened", with(&|told| told.push(again.clone()))),
        (
            "overtook",
            with(&|told| told.insert(middle, WatchEvent::Progress(skipped))),
        ),
        (
            "resumes from",
            with(&|told| told.insert(middle, WatchEvent::Begun(skipped))),
        ),
    ]
}
