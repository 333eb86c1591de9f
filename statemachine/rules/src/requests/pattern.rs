//! The syntax of a rule for reads or streams, such as `GET:/pages` or `POST:/mcp Mcp-Method=subscriptions/listen`.

use std::{fmt, str::FromStr};

use super::parse_header_name;

const FORMS: &str = "write METHOD or METHOD:/PATH, such as GET:/pages. A space and HEADER=VALUE may follow";

/// The requests that one rule names. Its `Display` is the canonical text.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pattern {
    /// In upper case.
    pub method: String,
    /// The leading segments of the path. It has no trailing slash, so it is empty if every path matches.
    pub prefix: String,
    /// The name, in lower case, and the value of a header that the request must have.
    pub header: Option<(String, String)>,
}

impl FromStr for Pattern {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (request, header) = match text.split_once(' ') {
            Some((request, header)) => (request, Some(parse_header(header.trim_start_matches(' '))?)),
            None => (text, None),
        };

        let (method, path) = request.split_once(':').unwrap_or((request, "/"));
        let is_method = !method.is_empty() && method.bytes().all(|byte| byte.is_ascii_uppercase());
        let is_path = path.starts_with('/') && !path.contains(['?', '#', '*']) && !path.contains(char::is_whitespace);
        if !is_method || !is_path {
            return Err(FORMS);
        }

        Ok(Self {
            method: method.to_owned(),
            prefix: path.trim_end_matches('/').to_owned(),
            header,
        })
    }
}

fn parse_header(text: &str) -> Result<(String, String), &'static str> {
    let (name, value) = text.split_once('=').ok_or(FORMS)?;
    if value.is_empty() || !value.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err("a rule has one header, whose value is ASCII without spaces");
    }
    Ok((parse_header_name(name)?, value.to_owned()))
}

impl fmt::Display for Pattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.method)?;
        if !self.prefix.is_empty() {
            write!(f, ":{}", self.prefix)?;
        }
        if let Some((name, value)) = &self.header {
            write!(f, " {name}={value}")?;
        }
        Ok(())
    }
}
