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
    let token = api_input::secret::token(text);
    // Every JWT begins with `{"` in base64, and every peer secret with `mkp_`.
    let is_token = token.starts_with("eyJ") || token.starts_with("mkp_");
    if text.contains('\n') || text.contains("-----BEGIN") || is_token {
        return Err(Error::invalid(
            format!("expected a path, but found the content of a file ({origin})"),
            "save it in a file and give that file's path; a token can also go in MESH_TOKEN",
        ));
    }
    Ok(api_input::path::resolve_with_home(folder, text, home))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_or_peer_secret_in_place_of_a_path_is_refused_and_not_shown() {
        for given in ["eyJa.hidden.c", "mkp_p1.hidden", " Bearer mkp_p1.hidden"] {
            let origin = Origin::Flag("--token-file");
            let error = resolve(Path::new(given), &origin, &Environment::default()).unwrap_err();
            assert_eq!(error.code(), "invalid_argument");
            assert!(error.detail().contains("found the content of a file"), "{error}");
            assert!(!format!("{error} {error:?}").contains("hidden"), "{error}");
        }
    }
}
