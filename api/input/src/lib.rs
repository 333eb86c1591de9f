//! Input as people type and save it: text files in the encodings that editors and shells write, PEM files, durations,
//! paths, tokens, and standard input in the place of a file.
//!
//! Input that can be understood is accepted; the rest is an error that names the line and the cause. Nothing is skipped
//! silently. Must not contain anything that knows a mesh.

pub mod address;
pub mod duration;
pub mod milliseconds;
pub mod path;
pub mod pem;
pub mod secret;
pub mod standard;
pub mod text;
pub mod validity;
