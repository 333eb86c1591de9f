//! An unwatched period has a reason, and ends. Otherwise a mesh could pass by calling every outage unknown.

use std::time::Duration;

use super::{Accounts, Checks, Period, overlap};

/// The time after the recovery within which an unwatched period must end.
const ENDS_WITHIN: Duration = Duration::from_secs(30);

/// Checks each timeline.
pub(super) fn check(accounts: &Accounts) -> Checks {
    let disturbances = disturbances(accounts);
    let checks = accounts.timelines.values().map(|timeline| {
        let periods = accounts.unwatched(timeline);
        // A period that ended before the run has its reason there too.
        let mut periods = periods.iter().filter(|period| !period.end.is_zero());
        periods.try_for_each(|period| check_period(accounts, period, &disturbances))
    });
    checks.collect()
}

/// Returns the faults that may stall or replace the leader, and the changes of leader that the operator saw.
fn disturbances(accounts: &Accounts) -> Vec<Period> {
    let faults = accounts.faults.iter().filter(|fault| fault.class.may_replace_leader());
    let pairs = accounts.statuses.windows(2);
    let changes = pairs.filter(|pair| pair[0].leadership != pair[1].leadership);

    let changes = changes.map(|pair| pair[0].during.start..pair[1].during.end);
    faults.map(|fault| fault.during.clone()).chain(changes).collect()
}

fn check_period(accounts: &Accounts, period: &Period, disturbances: &[Period]) -> Result<(), String> {
    if !disturbances.iter().any(|one| overlap(one, period)) {
        return Err(format!(
            "`why` lists {period:.1?} as unwatched, but nothing disturbed the leader"
        ));
    }

    let faults = accounts.faults.iter().map(|fault| &fault.during);
    let troubles = faults.chain(disturbances).filter(|one| overlap(one, period));
    let recovered = troubles.map(|one| one.end).max().unwrap_or_default();
    if period.end >= recovered.saturating_add(ENDS_WITHIN) {
        return Err(format!(
            "`why` lists {period:.1?} as unwatched, but its last fault ended at {recovered:.1?}"
        ));
    }
    Ok(())
}
