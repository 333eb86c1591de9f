//! The steps of reading a configuration file that nodes and the witness share.

use std::path::{Path, PathBuf};

use toml::de::DeTable;

use super::Invalid;
use super::document::{Document, Location, Overrides, Problem, Problems};

/// Maximum size of a configuration file.
const FILE_BYTES_MAX: u64 = 1 << 20;

fn invalid(file: &Path, text: &str, problems: Vec<Problem>) -> Box<Invalid> {
    Box::new(Invalid {
        file: file.to_owned(),
        text: text.to_owned(),
        problems,
    })
}

/// Returns a file's text. `help` is shown if it cannot be read.
pub(super) fn read(file: &Path, help: &str) -> Result<String, Box<Invalid>> {
    let unreadable = |message: String| {
        let problem = Problem {
            place: Location::Unknown,
            message,
            help: Some(help.to_owned()),
        };
        invalid(file, "", vec![problem])
    };
    let size = std::fs::metadata(file)
        .map_err(|error| unreadable(format!("cannot read the file: {error}")))?
        .len();
    if size > FILE_BYTES_MAX {
        return Err(unreadable(format!("is {size} bytes long, more than {FILE_BYTES_MAX}")));
    }
    let bytes = std::fs::read(file).map_err(|error| unreadable(format!("cannot read the file: {error}")))?;
    let text = api_input::text::decode(&bytes).map_err(|error| unreadable(error.to_string()))?;
    Ok(text.into_owned())
}

/// Returns the environment variables that are text. Others cannot be settings.
pub(super) fn environment() -> impl Iterator<Item = (String, String)> {
    std::env::vars_os().filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
}

/// Parses `text`, applies the overrides, and calls `read`. Returns all problems, in the order of the file.
pub(super) fn parse<C>(
    file: &Path,
    text: &str,
    overrides: &Overrides,
    sections: &[&str],
    read: impl FnOnce(&mut Document<'_>, &mut Problems) -> C,
) -> Result<C, Box<Invalid>> {
    let table = DeTable::parse(text).map_err(|error| {
        let place = error.span().map_or(Location::Unknown, Location::File);
        let problem = Problem {
            place,
            message: error.message().to_owned(),
            help: error
                .span()
                .and_then(|span| syntax_help(text, span.start))
                .map(str::to_owned),
        };
        invalid(file, text, vec![problem])
    })?;
    let (overrides, mut problems) = (overrides.values(), Problems::default());
    let mut document = Document::new(table.get_ref(), &overrides, sections, &mut problems);
    let config = read(&mut document, &mut problems);
    problems.0.sort_by_key(|problem| match &problem.place {
        Location::File(range) => range.start,
        Location::Env(_) | Location::Unknown => usize::MAX,
    });
    if problems.0.is_empty() {
        Ok(config)
    } else {
        Err(invalid(file, text, problems.0))
    }
}

/// Names a common cause of a syntax error in the line that contains byte `at`.
fn syntax_help(text: &str, at: usize) -> Option<&'static str> {
    let start = text.get(..at)?.rfind('\n').map_or(0, |end| end + 1);
    let line = text.get(start..)?.lines().next()?.split('#').next()?;
    let value = line.split_once('=').map_or("", |(_, value)| value.trim());
    if line.contains(['“', '”', '„', '‘', '’']) {
        Some("the line has typographic quotes; use straight ones (\")")
    } else if line.contains(['\u{a0}', '\u{200b}', '\u{feff}']) {
        Some("the line has an invisible character, such as a no-break space; type it again")
    } else if ["True", "TRUE", "False", "FALSE"].contains(&value) {
        Some("write true and false in lower case")
    } else if value != "0" && api_input::duration::parse(value).is_ok() {
        Some("put a duration in quotes, such as \"1m30s\"")
    } else {
        None
    }
}

/// Makes relative paths relative to `base`, and expands a leading `~`.
pub(super) fn resolve<'p>(base: &Path, paths: impl IntoIterator<Item = &'p mut PathBuf>) {
    for path in paths {
        if !path.as_os_str().is_empty() && path.is_relative() {
            *path = api_input::path::resolve(base, &path);
        }
    }
}
