//! Parses the server-sent events of a watch.

use std::io::BufRead as _;

use bytes::{Bytes, BytesMut};

/// Splits a stream into events. It yields each event once its last byte has been pushed.
#[derive(Default)]
pub struct Parser {
    arrived: BytesMut,
}

/// One event, as it arrived. A missing field reads as empty.
pub struct Event {
    text: Bytes,
}

/// Returns the events of a whole response.
pub fn events(body: &str) -> Parser {
    Parser { arrived: body.into() }
}

impl Parser {
    /// Adds the next bytes of the stream.
    pub fn push(&mut self, data: &[u8]) {
        self.arrived.extend_from_slice(data);
    }
}

impl Iterator for Parser {
    type Item = Event;

    fn next(&mut self) -> Option<Event> {
        let end = end_of_event(&self.arrived)?;
        let text = self.arrived.split_to(end).freeze();
        Some(Event { text })
    }
}

/// Returns the offset after the empty line that ends an event. Scans line by line, because lines are long.
fn end_of_event(arrived: &[u8]) -> Option<usize> {
    let mut rest = arrived;
    loop {
        let line = rest.skip_until(b'\n').ok()?;
        let at = arrived.len() - rest.len();
        if line <= 1 {
            return (line == 1 && arrived.get(at - 1) == Some(&b'\n')).then_some(at);
        }
    }
}

impl Event {
    /// Returns the raw event.
    pub fn bytes(&self) -> &[u8] {
        &self.text
    }

    fn field(&self, name: &str) -> &str {
        let text = std::str::from_utf8(&self.text).unwrap_or_default();
        let found = text.lines().find_map(|line| line.strip_prefix(name));
        found.unwrap_or_default()
    }

    /// `begun`, `unit`, `progress`, `error`.
    pub fn name(&self) -> &str {
        self.field("event: ")
    }

    /// Returns the token for resuming after this event.
    pub fn id(&self) -> &str {
        self.field("id: ")
    }

    /// The message in JSON.
    pub fn data(&self) -> &str {
        self.field("data: ")
    }

    /// Returns the event's revision, which is the message's last field.
    pub fn revision(&self) -> Option<u64> {
        let (_, behind) = self.data().rsplit_once("\"revision\":")?;
        let digits = behind.trim_end_matches('}');
        digits.trim().parse().ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_event_ends_with_an_empty_line() {
        for (arrived, end) in [
            ("", None),
            ("a", None),
            ("a: b\n", None),
            ("a: b\n\n", Some(6)),
            ("a\nb\n\nc\n\n", Some(5)),
        ] {
            assert_eq!(end_of_event(arrived.as_bytes()), end, "{arrived:?}");
        }
    }

    #[test]
    fn event_fields_are_parsed() {
        let text = "event: unit\nid: abc\ndata: {\"unit\":{\"revision\":3},\"token\":\"abc\",\"revision\":17}\n\n";
        let event = Event { text: text.into() };
        assert_eq!((event.name(), event.id(), event.revision()), ("unit", "abc", Some(17)));
        assert!(event.data().starts_with("{\"unit\""));
        let event = Event {
            text: "event: error\ndata: {\"code\":\"unavailable\"}\n\n".into(),
        };
        assert_eq!((event.name(), event.id(), event.revision()), ("error", "", None));
    }
}
