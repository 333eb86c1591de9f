//! Log levels of nodes.

use proto::v1::LogLevel;

use super::{
    DisplayOptions, Show, style,
    table::Text,
    time::{relative, rfc3339},
};

fn until(level: &LogLevel, display: DisplayOptions) -> String {
    if display.wide {
        rfc3339(level.until.as_ref())
    } else {
        relative(level.until.as_ref(), display.now)
    }
}

fn filter(level: &LogLevel) -> Text {
    let text = Text::new(&level.filter);
    if level.until.is_some() {
        text.styled(style::YELLOW)
    } else {
        text
    }
}

impl Show for LogLevel {
    fn name(&self) -> String {
        format!("node/{}", self.node)
    }

    fn header(_: bool) -> Vec<&'static str> {
        vec!["node", "filter", "ends", "then"]
    }

    fn row(&self, display: DisplayOptions) -> Vec<Text> {
        vec![
            self.node.into(),
            filter(self),
            until(self, display).into(),
            Text::new(&self.configured),
        ]
    }

    fn details(&self, display: DisplayOptions) -> Vec<(&'static str, Text)> {
        vec![
            ("node", self.node.into()),
            ("filter", filter(self)),
            ("ends", until(self, display).into()),
            ("then", Text::new(&self.configured)),
        ]
    }
}
