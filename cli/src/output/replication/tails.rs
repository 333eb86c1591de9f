//! Records that only one cluster has: its cut tails and its own trail.

use proto::v1::{ClusterTrailEntry, ImportTailResponse, TailEntry};

use crate::output::{
    DisplayOptions, Show, sanitize,
    table::{self, Text},
    time,
};

impl Show for TailEntry {
    fn name(&self) -> String {
        format!("tail/{}/{}", self.tail, self.revision)
    }

    fn header(wide: bool) -> Vec<&'static str> {
        let mut header = vec![
            "cluster",
            "revision",
            "time",
            "actor",
            "action",
            "target",
            "outcome",
            "key",
            "applied since",
        ];
        header.extend(wide.then_some("tail"));
        header
    }

    fn row(&self, display: DisplayOptions) -> Vec<Text> {
        let mut row = vec![
            Text::new(&self.cluster),
            self.revision.into(),
            time::format_time(self.time.as_ref(), display).into(),
        ];
        row.extend([&self.actor, &self.action, &self.target, &self.outcome, &self.key].map(Text::from));
        row.push(Text::new(if self.applied_since { "yes" } else { "no" }));
        row.extend(display.wide.then(|| Text::new(&self.tail)));
        row
    }

    fn details(&self, display: DisplayOptions) -> Vec<(&'static str, Text)> {
        Self::header(display.wide).into_iter().zip(self.row(display)).collect()
    }
}

impl Show for ClusterTrailEntry {
    fn name(&self) -> String {
        format!("trail/{}", self.sequence)
    }

    fn header(_: bool) -> Vec<&'static str> {
        vec!["sequence", "time", "actor", "action", "target", "ticket", "reason"]
    }

    fn row(&self, display: DisplayOptions) -> Vec<Text> {
        let mut row = vec![
            self.sequence.into(),
            time::format_time(self.time.as_ref(), display).into(),
        ];
        row.extend([&self.actor, &self.action, &self.target, &self.ticket, &self.reason].map(Text::from));
        row
    }

    fn details(&self, display: DisplayOptions) -> Vec<(&'static str, Text)> {
        Self::header(display.wide).into_iter().zip(self.row(display)).collect()
    }
}

/// Lays out the result of an import: the totals, then the writes to redo by hand. The wide format lists all writes.
pub fn render_import(result: &ImportTailResponse, dry_run: bool, display: DisplayOptions) -> String {
    let total = |kind: &str| result.items.iter().filter(|item| item.result == kind).count();
    let state = match (dry_run, result.finished) {
        (true, _) => "would be imported (dry run, nothing was changed)",
        (false, true) => "imported",
        (false, false) => "partly imported (repeat the command to resume)",
    };
    let mut text = format!(
        "tail/{} {state}: {} redone, {} skipped, {} to redo by hand\n",
        sanitize(&result.tail),
        total("redone"),
        total("skipped"),
        total("by_hand")
    );
    let shown = result
        .items
        .iter()
        .filter(|item| display.wide || item.result == "by_hand");
    let rows: Vec<Vec<Text>> = shown
        .map(|item| {
            let (revision, result) = (item.revision.to_string(), item.result.replace('_', " "));
            [&revision, &item.action, &item.target, &result, &item.why]
                .map(Text::from)
                .into()
        })
        .collect();
    if !rows.is_empty() {
        text.push_str(&table::rows(
            &["revision", "action", "target", "result", "why"],
            rows,
            display,
        ));
    }
    text
}
