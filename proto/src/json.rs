//! The JSON form of the contract's messages, for REST and for `mesh -o json`.
//!
//! This is canonical proto JSON (camelCase names, RFC 3339 times, `"1.5s"` durations, base64 bytes) with these rules:
//!
//! - 64-bit integers are numbers.
//! - Fields at their default are written. Absent messages and absent `optional` fields are omitted.
//! - Unknown fields are rejected.
//! - Enum values are names, read in any case. The zero value is never written.
//!
//! The reader also accepts the other spellings of proto JSON: `snake_case` names, enum numbers, quoted numbers, `1e2`
//! for an integer, and URL-safe or unpadded base64.

mod read;
mod scalar;
mod tree;
mod write;

use prost::Message;
use prost_reflect::{DynamicMessage, MessageDescriptor};

pub use read::suggestion_suffix;
pub use scalar::{DurationParser, scalar, scalar_with};
pub use tree::{Object, VALUES_MAX};
pub use write::Json;

/// Maximum number of characters of a bad value that an error repeats.
const SHOWN_CHARS_MAX: usize = 60;

/// An error in converting between JSON and a message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Error {
    /// Path of the field at fault in JSON names (`labels.zone`, `endpoints[2]`); empty for the text as a whole.
    pub field: String,
    /// A description of the problem.
    pub detail: String,
}

impl Error {
    fn new(detail: impl Into<String>) -> Self {
        Self {
            field: String::new(),
            detail: detail.into(),
        }
    }

    /// Prefixes the field path with the enclosing field.
    fn within(mut self, outer: &str) -> Self {
        if self.field.is_empty() {
            self.field = outer.to_owned();
        } else if self.field.starts_with('[') {
            self.field = format!("{outer}{}", self.field);
        } else {
            self.field = format!("{outer}.{}", self.field);
        }
        self
    }
}

impl std::fmt::Display for Error {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if self.field.is_empty() {
            f.write_str(&self.detail)
        } else {
            write!(f, "field `{}`: {}", self.field, self.detail)
        }
    }
}

impl std::error::Error for Error {}

/// Truncates and escapes a client's text for an error message.
fn escape_for_error(text: &str) -> String {
    text.chars()
        .take(SHOWN_CHARS_MAX)
        .flat_map(char::escape_debug)
        .collect()
}

/// Reads a message from JSON.
///
/// # Errors
/// The text is not one JSON object, or has an unknown field, an invalid value, or two values for a field. The error
/// names the field.
pub fn read(descriptor: &MessageDescriptor, text: &[u8]) -> Result<DynamicMessage, Error> {
    Object::parse(text)?.into_message(descriptor)
}

/// Writes a message as JSON into `out`.
pub fn write(message: &DynamicMessage, out: &mut Vec<u8>) -> Result<(), Error> {
    serde_json::to_writer(out, &Json(message)).map_err(|error| Error::new(error.to_string()))
}

/// Converts a generated message to a JSON value.
///
/// # Errors
/// A time or duration is out of the range that JSON can show.
pub fn to_value<M: Message + prost::Name>(message: &M) -> Result<serde_json::Value, Error> {
    serde_json::to_value(Json(&dynamic(message)?)).map_err(|error| Error::new(error.to_string()))
}

/// Converts a generated message to JSON text.
///
/// # Errors
/// A time or duration is out of the range that JSON can show.
pub fn to_string<M: Message + prost::Name>(message: &M) -> Result<String, Error> {
    serde_json::to_string(&Json(&dynamic(message)?)).map_err(|error| Error::new(error.to_string()))
}

/// Reads a generated message from JSON text.
///
/// # Errors
/// As [`read`].
pub fn from_slice<M: Message + prost::Name + Default>(text: &[u8]) -> Result<M, Error> {
    read(&crate::descriptor::<M>(), text)?
        .transcode_to()
        .map_err(|error| Error::new(error.to_string()))
}

/// Converts a generated message to a dynamic one.
///
/// # Errors
/// Never for messages of this contract; the conversion goes through the wire form, whose decoding can fail.
pub fn dynamic<M: Message + prost::Name>(message: &M) -> Result<DynamicMessage, Error> {
    let mut dynamic = DynamicMessage::new(crate::descriptor::<M>());
    dynamic
        .transcode_from(message)
        .map_err(|error| Error::new(error.to_string()))?;
    Ok(dynamic)
}

#[cfg(test)]
mod tests;
