//! Parsers for the paths on the command line.

use std::path::PathBuf;

use clap::builder::{PathBufValueParser, TypedValueParser};

use super::printing::eprintln;

/// An input file: `-` is standard input.
pub fn input_file() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().try_map(api_input::standard::input)
}

/// An input file that holds a key or token. Prints a warning if every user can read it.
pub fn secret_file() -> impl TypedValueParser<Value = PathBuf> {
    input_file().map(|file| {
        if let Some(warning) = api_input::secret::permission_warning(&file) {
            eprintln!("meshkit-node: warning: {warning}");
        }
        file
    })
}

/// A file or directory to write. A leading `~` is expanded.
pub fn output_path() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().map(api_input::path::expand)
}
