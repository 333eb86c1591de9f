//! Checks that costs grow no faster than the records.

use super::cost::Cost;
use crate::report::Report;

/// The share by which a cost may outgrow the records, to allow for noise.
const TOLERANCE: f64 = 0.25;

/// Adds a verdict for each cost. The mesh of `large` has `factor` times the records of the mesh of `base`.
pub(super) fn check(report: &mut Report, title: &str, base: &Cost, large: &Cost, factor: u32) {
    let bound = f64::from(factor) * (1.0 + TOLERANCE);
    let limit = format!("≤ {bound:.1} × ({factor} × the records, +{:.0} %)", TOLERANCE * 100.0);
    for (name, unit, digits, from, to) in [
        ("time to fill", "s", 1_usize, base.fill_s, large.fill_s),
        ("CPU per write", "µs", 0, base.write_cpu_us, large.write_cpu_us),
        (
            "median write latency",
            "ms",
            1,
            base.write_latency_ms,
            large.write_latency_ms,
        ),
        ("memory of three nodes", "MiB", 0, base.memory_mib, large.memory_mib),
        ("restart of one node", "s", 2, base.restart_s, large.restart_s),
    ] {
        let growth = to / from;
        let measured = format!("{from:.digits$} → {to:.digits$} {unit}, **{growth:.2} ×**");
        report.check(&format!("{title}: {name}"), measured, &limit, growth <= bound);
    }
    let failed = base.failed_writes + large.failed_writes;
    report.check(&format!("{title}: failed writes"), failed, "0", failed == 0);
}

#[cfg(test)]
mod tests {
    use super::*;

    const BASE: Cost = Cost {
        fill_s: 1.0,
        write_cpu_us: 1.0,
        write_latency_ms: 1.0,
        memory_mib: 1.0,
        restart_s: 1.0,
        failed_writes: 0,
    };

    fn passes(large: Cost) -> bool {
        let mut report = Report::default();
        check(&mut report, "peers", &BASE, &large, 10);
        report.passed()
    }

    #[test]
    fn linear_growth_within_tolerance_passes() {
        assert!(passes(BASE));
        assert!(passes(Cost {
            fill_s: 12.4,
            memory_mib: 10.0,
            ..BASE
        }));
    }

    #[test]
    fn superlinear_growth_or_failed_write_fails() {
        assert!(!passes(Cost { fill_s: 12.6, ..BASE }));
        assert!(!passes(Cost {
            memory_mib: 12.6,
            ..BASE
        }));
        assert!(!passes(Cost {
            failed_writes: 1,
            ..BASE
        }));
    }
}
