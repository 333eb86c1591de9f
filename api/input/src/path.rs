//! Paths that begin with `~`, where no shell has expanded them: in files, in variables and in `--flag=~/x`.

use std::{
    convert::Infallible,
    path::{Path, PathBuf},
};

/// Replaces a leading `~` by `$HOME`. See [`resolve_with_home`].
#[must_use]
pub fn expand(path: impl AsRef<Path>) -> PathBuf {
    resolve(Path::new(""), path)
}

/// [`expand`] as a parser of command-line values.
///
/// # Errors
/// Never.
pub fn parse(text: &str) -> Result<PathBuf, Infallible> {
    Ok(expand(text))
}

/// Resolves a path from a file in `folder`, with `$HOME` for a leading `~`. See [`resolve_with_home`].
#[must_use]
pub fn resolve(folder: &Path, path: impl AsRef<Path>) -> PathBuf {
    let home = std::env::var_os("HOME").map(PathBuf::from);
    resolve_with_home(folder, path, home.as_deref())
}

/// Resolves `~` and `~/…` from `home`, and other relative paths from `folder`. `~user` is an ordinary name.
///
/// If the path exists under a folder that is really named `~`, it stays literal. Release 0.1.0 created such folders, and a
/// node must find its data again.
#[must_use]
pub fn resolve_with_home(folder: &Path, path: impl AsRef<Path>, home: Option<&Path>) -> PathBuf {
    let literal = folder.join(&path);
    let home = home.filter(|home| !home.as_os_str().is_empty());
    match (path.as_ref().strip_prefix("~"), home) {
        (Ok(rest), Some(home)) if !literal.exists() => home.components().chain(rest.components()).collect(),
        _ => literal,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_leading_tilde_is_the_home_directory() {
        for (path, home, resolved) in [
            ("~/a/b", Some("/home/ada"), "/home/ada/a/b"),
            ("~", Some("/home/ada"), "/home/ada"),
            ("~bob/a", Some("/home/ada"), "/conf/~bob/a"),
            ("a/~/b", Some("/home/ada"), "/conf/a/~/b"),
            ("./~/b", Some("/home/ada"), "/conf/~/b"),
            ("/a", Some("/home/ada"), "/a"),
            ("~/a", Some(""), "/conf/~/a"),
            ("~/a", None, "/conf/~/a"),
        ] {
            let found = resolve_with_home(Path::new("/conf"), path, home.map(Path::new));
            assert_eq!(found, Path::new(resolved), "{path}");
        }
    }

    #[test]
    fn existing_path_under_a_literal_tilde_is_kept() {
        let folder = tempfile::tempdir().unwrap();
        let literal = folder.path().join("~/data");
        std::fs::create_dir_all(&literal).unwrap();
        let resolve = |path| resolve_with_home(folder.path(), path, Some(Path::new("/home/ada")));
        assert_eq!(resolve("~/data"), literal);
        assert_eq!(resolve("~/other"), Path::new("/home/ada/other"));
    }
}
