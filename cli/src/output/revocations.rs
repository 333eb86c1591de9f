//! Revocations as tables.

use proto::v1::Revocation;

use super::{DisplayOptions, Show, table::Text, time};

impl Show for Revocation {
    fn name(&self) -> String {
        format!("revocation/{}", self.subject)
    }

    fn header(_wide: bool) -> Vec<&'static str> {
        vec!["subject", "not before", "revoked by", "reason"]
    }

    fn row(&self, _look: DisplayOptions) -> Vec<Text> {
        vec![
            Text::new(&self.subject),
            time::rfc3339(self.not_before.as_ref()).into(),
            Text::new(&self.revoked_by),
            Text::new(&self.reason),
        ]
    }

    fn details(&self, display: DisplayOptions) -> Vec<(&'static str, Text)> {
        Self::header(display.wide).into_iter().zip(self.row(display)).collect()
    }
}
