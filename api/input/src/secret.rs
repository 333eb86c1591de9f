//! Cleans up pasted tokens, and checks the permissions of files that hold secrets.

use std::{fs, os::unix::fs::MetadataExt as _, path::Path};

/// Returns a token without byte-order mark, surrounding blanks and quotes, and a leading `Authorization:` or `Bearer `.
#[must_use]
pub fn token(text: &str) -> &str {
    let text = unquote(text);
    let text = strip_word(text, "authorization:").map_or(text, unquote);
    let scheme = strip_word(text, "bearer").filter(|rest| rest.starts_with(char::is_whitespace));
    scheme.map_or(text, unquote)
}

fn strip_word<'a>(text: &'a str, word: &str) -> Option<&'a str> {
    let (head, rest) = text.split_at_checked(word.len())?;
    head.eq_ignore_ascii_case(word).then_some(rest)
}

fn unquote(text: &str) -> &str {
    let is_blank = |c: char| c.is_whitespace() || matches!(c, '\u{feff}' | '\u{200b}');
    let text = text.trim_matches(is_blank);
    let inside = |quote| text.strip_prefix(quote)?.strip_suffix(quote);
    inside('"')
        .or_else(|| inside('\''))
        .unwrap_or(text)
        .trim_matches(is_blank)
}

/// Returns a warning, with the command that fixes it, if a key or token file is world-readable.
///
/// Access by the group is deliberate (systemd, Kubernetes' `fsGroup`). Pipes and files without a name are private.
#[must_use]
pub fn permission_warning(path: &Path) -> Option<String> {
    let file = fs::metadata(path).ok()?;
    let is_named = file.is_file() && file.nlink() > 0 && !crate::standard::is_input(path);
    (is_named && file.mode() & 0o004 != 0).then(|| {
        let (path, mode) = (path.display(), file.mode() & 0o777);
        format!("{path} holds a secret and is readable by every user (mode {mode:03o}); run `chmod o-rwx {path}`")
    })
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn pasted_tokens_are_cleaned() {
        for pasted in [
            "a.b.c",
            "\u{feff}a.b.c \r\n\r\n",
            "Bearer a.b.c\n",
            "bearer\t\"a.b.c\"",
            "'Authorization: Bearer a.b.c'",
        ] {
            assert_eq!(token(pasted), "a.b.c", "{pasted:?}");
        }
        for kept in ["bearerish", "\"", "aäääää", ""] {
            assert_eq!(token(kept), kept);
        }
    }

    #[test]
    fn only_world_readable_files_get_a_warning() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for (mode, warns) in [(0o600, false), (0o640, false), (0o644, true)] {
            fs::set_permissions(file.path(), fs::Permissions::from_mode(mode)).unwrap();
            assert_eq!(permission_warning(file.path()).is_some(), warns, "{mode:o}");
        }
        assert_eq!(permission_warning(Path::new("/dev/null")), None);
    }
}
