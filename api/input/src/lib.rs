//! Parses user input: text files in common encodings, PEM files, durations, paths, tokens, and standard input in place
//! of a file. It also replaces files atomically, and reads and writes encrypted ones.
//!
//! Any unambiguous input is accepted. Other input is an error that names the line and the cause. Nothing is skipped
//! silently. This crate must not depend on mesh concepts.

pub mod address;
pub mod duration;
pub mod encrypted;
pub mod file;
pub mod milliseconds;
pub mod path;
pub mod pem;
pub mod secret;
pub mod standard;
pub mod text;
pub mod validity;
