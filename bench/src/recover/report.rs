//! The results of `recover`, as a table.

use std::time::Duration;

use super::Plan;

/// Memory of three servers together, in bytes.
#[derive(Debug, Clone, Copy)]
pub struct Memory {
    /// Right after the last write was acknowledged.
    pub loaded: u64,
    /// After an idle period.
    pub idle: u64,
}

/// The rebuild of a wiped node under write load.
#[derive(Debug, Clone, Copy)]
pub struct RebuildResult {
    /// Time from the process start until it has a vote and has caught up.
    pub duration: Duration,
    /// Writes per second before.
    pub rate_before: f64,
    /// Writes per second during the rebuild.
    pub rate_during: f64,
    /// Writes that failed.
    pub errors: u64,
}

/// The results of a run. Parts that were not measured are `None`.
#[derive(Debug, Clone)]
pub struct Report {
    pub(super) plan: Plan,
    pub(super) fill_time: Option<Duration>,
    pub(super) mesh: Option<Memory>,
    pub(super) etcd: Option<Memory>,
    pub(super) restart: Option<Duration>,
    pub(super) replay: Option<Duration>,
    pub(super) rebuilt: Option<RebuildResult>,
    /// The description and the time of each query.
    pub(super) why: Vec<(String, Duration)>,
}

impl Report {
    pub(super) fn new(plan: Plan) -> Self {
        Self {
            plan,
            fill_time: None,
            mesh: None,
            etcd: None,
            restart: None,
            replay: None,
            rebuilt: None,
            why: Vec::new(),
        }
    }

    /// Returns the results as a table.
    #[must_use]
    #[expect(clippy::cast_precision_loss, reason = "the figures are rounded for display")]
    pub fn markdown(&self) -> String {
        let Plan { peers, entries, .. } = self.plan;
        let mut table = format!("| {peers} peers, {entries} entries | |\n|---|---|\n");
        let mut line = |label: &str, value: String| table.push_str(&format!("| {label} | {value} |\n"));
        let mib = |bytes: u64| bytes as f64 / 1_048_576.0;
        let seconds = |took: Duration| format!("{:.2} s", took.as_secs_f64());
        if let Some(took) = self.fill_time {
            line("filling took", seconds(took));
        }
        if let Some(mesh) = self.mesh {
            for (when, field) in [
                ("right after the load", (|memory| memory.loaded) as fn(Memory) -> u64),
                ("at rest", |memory| memory.idle),
            ] {
                let mesh_bytes = field(mesh);
                let comparison = self.etcd.map(field).map_or_else(String::new, |etcd| {
                    format!(
                        "; etcd {:.0} MiB, ratio **{:.2}**",
                        mib(etcd),
                        mesh_bytes as f64 / etcd as f64
                    )
                });
                line(
                    &format!("memory of three nodes, {when}"),
                    format!("{:.0} MiB{comparison}", mib(mesh_bytes)),
                );
            }
        }
        if let Some(took) = self.restart {
            line("restart with flushed state: ready after", seconds(took));
        }
        if let Some(took) = self.replay {
            line("restart, every entry replayed from the log: ready after", seconds(took));
        }
        if let Some(RebuildResult {
            duration: took,
            rate_before: before,
            rate_during: meanwhile,
            errors,
        }) = self.rebuilt
        {
            line(
                "wiped node, rebuilt by snapshot under load: caught up after",
                seconds(took),
            );
            line(
                "writes per second during the rebuild, and before it",
                format!(
                    "{meanwhile:.0} of {before:.0} ({:.0} %), {errors} failed",
                    100.0 * meanwhile / before.max(1.0)
                ),
            );
        }
        for (query, took) in &self.why {
            line(query, format!("{} ms", took.as_millis()));
        }
        table
    }
}
