//! Input files that hold one document in JSON, TOML or YAML.

use std::{fs::File, io::Read as _, path::Path};

use prost::{Message, Name};
use serde_json::Value;

/// A parsed file. Errors are single lines that name the position, if it is known.
pub struct Document {
    value: Value,
}

impl Document {
    /// Reads a file of at most `mebibytes_max`. The content decides the format, because standard input has no name.
    pub fn read(path: &Path, mebibytes_max: u64) -> Result<Self, String> {
        Self::parse(&read_text(path, mebibytes_max)?)
    }

    fn parse(text: &str) -> Result<Self, String> {
        if text.trim_start().starts_with('{') {
            let value = serde_json::from_str(text).map_err(|error| format!("invalid JSON: {error}"))?;
            // A `Value` hides a repeated member.
            proto::json::Object::parse(text.as_bytes()).map_err(|error| error.to_string())?;
            return Ok(Self { value });
        }
        let value = match parse_toml(text) {
            Err(_) if resembles_yaml(text) => parse_yaml(text)?,
            parsed => parsed?,
        };
        Ok(Self { value })
    }

    /// Returns a top-level member, or null.
    pub fn member(&self, name: &str) -> &Value {
        &self.value[name]
    }

    /// Returns true if the document has no members, as with an empty file.
    pub fn is_empty(&self) -> bool {
        self.value.as_object().is_none_or(serde_json::Map::is_empty)
    }

    /// Removes a top-level member.
    pub fn remove(&mut self, name: &str) {
        if let Some(members) = self.value.as_object_mut() {
            members.remove(name);
        }
    }

    /// Decodes the document as a message of the contract.
    pub fn decode<M: Message + Name + Default>(&self) -> Result<M, String> {
        proto::json::from_slice(self.value.to_string().as_bytes()).map_err(|error| error.to_string())
    }
}

/// Reads a text file of at most `mebibytes_max`, in UTF-8 or UTF-16.
pub fn read_text(path: &Path, mebibytes_max: u64) -> Result<String, String> {
    let (mut bytes, bytes_max) = (Vec::new(), mebibytes_max << 20);
    File::open(path)
        .and_then(|file| file.take(bytes_max + 1).read_to_end(&mut bytes))
        .map_err(|error| error.to_string())?;
    if bytes.len() as u64 > bytes_max {
        return Err(format!("larger than {mebibytes_max} MiB"));
    }
    let text = api_input::text::decode(&bytes).map_err(|error| error.to_string())?;
    Ok(text.into_owned())
}

/// Returns true if the first line with content is a YAML marker or `key: value`.
fn resembles_yaml(text: &str) -> bool {
    let mut lines = text.lines().map(str::trim);
    let first = lines.find(|line| !line.is_empty() && !line.starts_with('#'));
    first.is_some_and(|line| line.starts_with(['-', '%']) || line.matches([':', '=']).next() == Some(":"))
}

fn parse_toml(text: &str) -> Result<Value, String> {
    let table: toml::Table = text.parse().map_err(|error: toml::de::Error| {
        let before = error.span().and_then(|span| text.get(..span.start)).unwrap_or(text);
        let line = before.split('\n').count();
        let column = before.chars().rev().take_while(|character| *character != '\n').count() + 1;
        format!(
            "invalid TOML: {} at line {line} column {column}",
            one_line(error.message())
        )
    })?;
    serde_json::to_value(table).map_err(|error| error.to_string())
}

fn parse_yaml(text: &str) -> Result<Value, String> {
    // With strict booleans, `region: no` is text.
    let options = serde_saphyr::options! { strict_booleans: true, with_snippet: false };
    serde_saphyr::from_str_with_options(text, options)
        .map_err(|error| format!("invalid YAML: {}", describe_yaml_error(&error)))
}

/// Returns an error of the YAML parser as one line.
pub fn describe_yaml_error(error: &serde_saphyr::Error) -> String {
    one_line(&error.render_with_formatter(&serde_saphyr::UserMessageFormatter))
}

fn one_line(message: &str) -> String {
    message.lines().collect::<Vec<_>>().join("; ")
}
