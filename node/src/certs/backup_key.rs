//! The key pair to which backups are encrypted: an X25519 key, in the form that `age-keygen` writes.

use aws_lc_rs::agreement::{PrivateKey, X25519};
use bech32::{Bech32, Hrp};

use super::Error;

const PRIVATE_PREFIX: Hrp = Hrp::parse_unchecked("age-secret-key-");
const PUBLIC_PREFIX: Hrp = Hrp::parse_unchecked("age");

/// A key pair of age.
pub struct BackupKey {
    /// The public key, such as `age1…`.
    pub public: String,
    /// The content of the private key's file.
    pub private: String,
}

/// Creates a key pair.
///
/// # Errors
/// The system has no random numbers.
pub fn create() -> Result<BackupKey, Error> {
    let failed = || Error::Invalid("cannot create the key of the backups".to_owned());
    let mut secret = [0; 32];
    aws_lc_rs::rand::fill(&mut secret).map_err(|_| failed())?;

    let line = bech32::encode_upper::<Bech32>(PRIVATE_PREFIX, &secret).map_err(|_| failed())?;
    let public = public_key_of(&line).ok_or_else(failed)?;
    let private = format!("# Decrypts the backups and the audit archive of a mesh.\n# public key: {public}\n{line}\n");
    Ok(BackupKey { public, private })
}

/// Returns the public half of the first private key in a file's content.
#[must_use]
pub fn public_key_of(private: &str) -> Option<String> {
    let mut keys = private.lines().filter_map(|line| bech32::decode(line.trim()).ok());
    let (_, secret) = keys.find(|(prefix, _)| *prefix == PRIVATE_PREFIX)?;

    let key = PrivateKey::from_private_key(&X25519, &secret).ok()?;
    bech32::encode::<Bech32>(PUBLIC_PREFIX, key.compute_public_key().ok()?.as_ref()).ok()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn public_key_matches_the_example_in_the_specification_of_age() {
        let private = bech32::encode_upper::<Bech32>(PRIVATE_PREFIX, &[0x42; 32]).unwrap();
        assert!(private.starts_with("AGE-SECRET-KEY-1GFPYYSJZ"));
        let public = "age1zvkyg2lqzraa2lnjvqej32nkuu0ues2s82hzrye869xeexvn73equnujwj";
        assert_eq!(public_key_of(&format!("# a comment\r\n{private}\r\n")).unwrap(), public);
        assert_eq!(public_key_of(public), None);
    }
}
