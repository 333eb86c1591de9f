//! The file form of the writes that an emergency failover cut off: one JSON document per line.

pub use api_records::tail::{LINE_BYTES_MAX, from_line, to_line};
