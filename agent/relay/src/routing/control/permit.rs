//! Verifies a permit: an Ed25519 signature of the mesh, and then the encoded `KeyPermit`, in base64.

use std::{collections::BTreeSet, error::Error, fmt, time::SystemTime};

use aws_lc_rs::signature::{ED25519, UnparsedPublicKey};
use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use parking_lot::Mutex;
use prost::Message as _;
use proto::v1::KeyPermit;

const SIGNATURE_BYTES: usize = 64;
const TEXT_BYTES_MAX: usize = 1_024;
/// Maximum number of restarts and stops within the life of a permit.
const USED_MAX: usize = 100_000;

/// The reason why an agent does not accept a permit.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Refused {
    NoPublicKey,
    NotSigned,
    OtherPeer,
    Expired,
    Used,
    TooMany,
}

impl fmt::Display for Refused {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NoPublicKey => "it cannot verify permits until 5 minutes after the nodes' upgrade",
            Self::NotSigned => "the permit is not one of this agent's namespace",
            Self::OtherPeer => "the permit is for another peer: check that peer's --advertise",
            Self::Expired => "the permit has expired: compare the agent's clock with the nodes'",
            Self::Used => "an earlier attempt has delivered this order already",
            Self::TooMany => "it has had too many orders in the last two minutes",
        })
    }
}

impl Error for Refused {}

/// Returns the content of a permit that is valid at this peer now.
pub(super) fn verify(text: &[u8], public_key: &[u8], peer: &str, now: SystemTime) -> Result<KeyPermit, Refused> {
    if public_key.is_empty() {
        return Err(Refused::NoPublicKey);
    }
    let permit = read_signed(text, public_key).ok_or(Refused::NotSigned)?;

    if permit.peer != peer {
        return Err(Refused::OtherPeer);
    }
    if expiry(&permit) <= now {
        return Err(Refused::Expired);
    }
    Ok(permit)
}

/// A sender without a signature learns no reason, so the errors are dropped.
fn read_signed(text: &[u8], public_key: &[u8]) -> Option<KeyPermit> {
    if text.len() > TEXT_BYTES_MAX {
        return None;
    }
    let bytes = URL_SAFE_NO_PAD.decode(text).ok()?;
    let (signature, content) = bytes.split_at_checked(SIGNATURE_BYTES)?;

    let verifier = UnparsedPublicKey::new(&ED25519, public_key);
    verifier.verify(content, signature).ok()?;
    KeyPermit::decode(content).ok()
}

fn expiry(permit: &KeyPermit) -> SystemTime {
    let time = permit.expires_at.and_then(|time| time.try_into().ok());
    time.unwrap_or(SystemTime::UNIX_EPOCH)
}

/// The expiry and the revision of each order that has been accepted, and has not expired.
#[derive(Default)]
pub(super) struct UsedPermits(Mutex<BTreeSet<(SystemTime, u64)>>);

impl UsedPermits {
    /// Fails if the permit was used before. One audit record must stand for at most one restart or stop.
    pub fn spend(&self, permit: &KeyPermit, now: SystemTime) -> Result<(), Refused> {
        let mut used = self.0.lock();
        while used.first().is_some_and(|(expires_at, _)| *expires_at <= now) {
            used.pop_first();
        }

        if used.len() >= USED_MAX {
            return Err(Refused::TooMany);
        }
        match used.insert((expiry(permit), permit.revision)) {
            true => Ok(()),
            false => Err(Refused::Used),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair as _};

    use super::*;

    #[test]
    fn permit_is_valid_at_one_peer_for_a_while_and_only_as_signed() {
        let mesh = Ed25519KeyPair::from_seed_unchecked(&[1; 32]).unwrap();
        let other_mesh = Ed25519KeyPair::from_seed_unchecked(&[2; 32]).unwrap();
        let now = SystemTime::now();
        let end = now + Duration::from_secs(120);
        let permit = KeyPermit {
            peer: "a".to_owned(),
            expires_at: Some(end.into()),
            ..KeyPermit::default()
        };
        let content = permit.encode_to_vec();
        let text_of = |signer: &Ed25519KeyPair, sent: &[u8]| {
            URL_SAFE_NO_PAD.encode([signer.sign(&content).as_ref(), sent].concat())
        };
        let check = |text: &str, peer, now| verify(text.as_bytes(), mesh.public_key().as_ref(), peer, now);

        let text = text_of(&mesh, &content);
        assert_eq!(check(&text, "a", now), Ok(permit.clone()));
        assert_eq!(check(&text, "b", now), Err(Refused::OtherPeer));
        assert_eq!(check(&text, "a", end), Err(Refused::Expired));
        assert_eq!(verify(text.as_bytes(), &[], "a", now), Err(Refused::NoPublicKey));

        let changed = KeyPermit { revision: 1, ..permit }.encode_to_vec();
        for text in [text_of(&other_mesh, &content), text_of(&mesh, &changed), String::new()] {
            assert_eq!(check(&text, "a", now), Err(Refused::NotSigned));
        }
    }
}
