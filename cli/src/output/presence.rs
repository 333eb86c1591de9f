//! Peers' heartbeats, as the leader last received them.

use proto::v1::{Presence, presence};

use super::{
    DisplayOptions, Show, enum_label, peers, style,
    table::Text,
    time::{relative, rfc3339},
};

/// The number of hot shards that a table names, unless the format is `wide`.
const HOTTEST_MAX: usize = 2;

fn condition(condition: presence::Condition) -> Text {
    let text = Text::from(enum_label(condition.as_str_name()));
    match condition {
        presence::Condition::Ready => text.styled(style::GREEN),
        presence::Condition::Busy => text.styled(style::YELLOW),
        presence::Condition::Leaving | presence::Condition::HandingOver => text.styled(style::CYAN),
        presence::Condition::Unspecified => text,
    }
}

/// Returns the load in percent of the capacity.
fn utilization(presence: &Presence) -> Text {
    let percent = (u128::from(presence.load) * 100).checked_div(presence.capacity.into());
    percent.map_or_else(String::new, |percent| format!("{percent}%")).into()
}

/// Returns the hottest shards with their load, and the number of those left out: `orders/3=80,orders/7=12,+14`.
fn hottest(presence: &Presence, display: DisplayOptions) -> Text {
    let shards = presence
        .hottest
        .iter()
        .take(if display.wide { usize::MAX } else { HOTTEST_MAX });
    let mut parts: Vec<String> = shards
        .map(|hot| format!("{}/{}={}", hot.namespace, hot.shard, hot.load))
        .collect();
    if let more @ 1.. = presence.hottest.len() - parts.len() {
        parts.push(format!("+{more}"));
    }
    parts.join(",").into()
}

impl Show for Presence {
    fn name(&self) -> String {
        format!("presence/{}", self.peer)
    }

    fn header(wide: bool) -> Vec<&'static str> {
        let mut header = vec![
            "peer",
            "health",
            "condition",
            "heartbeat",
            "load",
            "capacity",
            "revision",
            "used",
            "shards",
            "hottest",
        ];
        if wide {
            header.push("telemetry");
        }
        header
    }

    fn row(&self, display: DisplayOptions) -> Vec<Text> {
        let heard = self.heard_at.as_ref();
        let figure = |figure: u64| match heard {
            Some(_) => Text::from(figure),
            None => Text::new(""),
        };
        let mut row = vec![
            Text::new(&self.peer),
            peers::health(self.health(), self.stopped),
            condition(self.condition()),
            if display.wide {
                rfc3339(heard).into()
            } else {
                relative(heard, display.now).into()
            },
            figure(self.load),
            figure(self.capacity),
            figure(self.seen_revision),
            utilization(self),
            self.shards.into(),
            hottest(self, display),
        ];
        if display.wide {
            let figures = self.telemetry.iter().map(|(name, figure)| format!("{name}={figure}"));
            row.push(Text::new(&figures.collect::<Vec<_>>().join(",")));
        }
        row
    }

    fn details(&self, display: DisplayOptions) -> Vec<(&'static str, Text)> {
        Self::header(true)
            .into_iter()
            .zip(self.row(DisplayOptions { wide: true, ..display }))
            .collect()
    }
}
