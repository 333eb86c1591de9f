//! The range of retained history.

use proto::v1::{Compaction, History};

use super::{DisplayOptions, Show, table::Text};

impl Show for History {
    fn name(&self) -> String {
        format!("history/{}", self.oldest_revision)
    }

    fn header(_: bool) -> Vec<&'static str> {
        vec![
            "oldest revision",
            "newest revision",
            "last checkpoint",
            "checkpoints",
            "etag",
        ]
    }

    fn row(&self, _: DisplayOptions) -> Vec<Text> {
        vec![
            self.oldest_revision.into(),
            self.revision.into(),
            match self.last_checkpoint {
                0 => Text::new(""),
                revision => revision.into(),
            },
            self.checkpoints.into(),
            Text::new(&self.etag),
        ]
    }

    fn details(&self, display: DisplayOptions) -> Vec<(&'static str, Text)> {
        Self::header(true).into_iter().zip(self.row(display)).collect()
    }
}

impl Show for Compaction {
    fn name(&self) -> String {
        format!("history/{}", self.oldest_revision)
    }

    fn header(_: bool) -> Vec<&'static str> {
        vec!["oldest revision", "etag"]
    }

    fn row(&self, _: DisplayOptions) -> Vec<Text> {
        vec![self.oldest_revision.into(), Text::new(&self.etag)]
    }

    fn details(&self, display: DisplayOptions) -> Vec<(&'static str, Text)> {
        Self::header(true).into_iter().zip(self.row(display)).collect()
    }
}
