//! JSON objects that one release writes and another reads, and the members that only one of them knows.

use serde::{Deserialize, Serialize};

/// The longest name of a member that an error repeats, in characters.
const NAME_CHARS_MAX: usize = 40;

/// The member that names those which a reader has to understand, as in RFC 7515, section 4.1.11.
#[derive(Deserialize)]
struct Critical {
    #[serde(default)]
    crit: Vec<String>,
}

/// Why an object was not read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    /// It is no JSON, or not the object that was expected.
    #[error("it is not the object that was expected (column {})", .0.column())]
    Form(#[from] serde_json::Error),
    /// It has a member that has to be understood.
    #[error("it has the member `{0}`, which has to be understood and which this release does not know")]
    Unknown(String),
}

/// Reads an object. Members that `T` does not have are ignored, unless the object's member `crit` names them.
///
/// A later release may therefore add members that older readers can do without. One that they must not pass over, such
/// as a limit on what the caller may do, goes into `crit` as well, and older readers refuse the object.
pub(crate) fn read<'de, T: Deserialize<'de> + Serialize>(json: &'de [u8]) -> Result<T, Error> {
    let object: T = serde_json::from_slice(json)?;
    let Critical { crit } = serde_json::from_slice(json)?;
    if !crit.is_empty() {
        let known = serde_json::to_value(&object)?;
        if let Some(name) = crit.iter().find(|name| known.get(name).is_none()) {
            let shown = name.chars().take(NAME_CHARS_MAX).flat_map(char::escape_default);
            return Err(Error::Unknown(shown.collect()));
        }
    }
    Ok(object)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Known {
        name: String,
    }

    #[test]
    fn unknown_members_are_ignored_unless_they_are_critical() {
        let read = |json: &str| read::<Known>(json.as_bytes()).map(|known| known.name);
        for good in [
            r#"{"name":"a"}"#,
            r#"{"name":"a","colour":"red","deeper":{"crit":["x"]}}"#,
            r#"{"name":"a","crit":[]}"#,
            r#"{"name":"a","crit":["name"]}"#,
        ] {
            assert_eq!(read(good).unwrap(), "a", "{good}");
        }
        for unknown in [
            r#"{"name":"a","until":5,"crit":["until"]}"#,
            r#"{"name":"a","until":5,"crit":["name","until"]}"#,
            r#"{"name":"a","crit":["until"]}"#,
        ] {
            let refused = read(unknown).unwrap_err().to_string();
            assert!(refused.contains("`until`"), "{refused}");
        }
        for bad in [
            "",
            "[]",
            "{}",
            r#"{"name":"a","crit":"name"}"#,
            r#"{"name":"a","name":"b"}"#,
        ] {
            assert!(matches!(read(bad), Err(Error::Form(_))), "{bad}");
        }
    }
}
