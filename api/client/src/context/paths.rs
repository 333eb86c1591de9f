//! Paths in a context file, a variable or a flag.

use std::path::{Path, PathBuf};

use super::{Environment, Origin};
use crate::{Error, Result};

/// Expands `~`, and starts a context file's relative paths at its folder. Drops surrounding blanks unless such a file exists.
///
/// # Errors
/// `invalid_argument` if a file's content was given in place of its path. The error does not show it.
pub(super) fn resolve(given: &Path, origin: &Origin, environment: &Environment) -> Result<PathBuf> {
    let folder = match origin {
        Origin::File { path, line: _ } => api_input::standard::folder_of(path),
        Origin::Default | Origin::Env(_) | Origin::Flag(_) => Path::new(""),
    };
    let home = environment.get("HOME").map(Path::new);
    let exact = api_input::path::resolve_with_home(folder, given, home);
    let Some(text) = given.to_str().map(str::trim).filter(|_| !exact.exists()) else {
        return Ok(exact);
    };
    // Every JWT begins with `{"` in base64.
    if text.contains('\n') || text.contains("-----BEGIN") || api_input::secret::token(text).starts_with("eyJ") {
        return Err(Error::invalid(
            format!("expected a path, but found the content of a file ({origin})"),
            "save it in a file and give that file's path; a token can also go in MESH_TOKEN",
        ));
    }
    Ok(api_input::path::resolve_with_home(folder, text, home))
}
