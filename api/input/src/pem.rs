//! PEM files: certificates, private keys, public keys.
//!
//! Text around the blocks is ignored. Blocks may begin anywhere, even if files were joined without a newline. An
//! unusable block is an error that names its line.

mod boundary;

use rustls_pki_types::{
    CertificateDer, PrivateKeyDer,
    pem::{PemObject, SectionKind},
};

use crate::text;

/// The reason why a PEM file cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Problem {
    /// A block cannot be used.
    #[error("line {line}: {why}")]
    Block {
        /// Number of the line, from 1.
        line: usize,
        /// The reason.
        why: String,
    },
    /// The file has no usable block.
    #[error("{0}")]
    Nothing(String),
}

/// One block.
#[derive(Clone, PartialEq, Eq)]
struct Block {
    label: String,
    /// Number of its first line, from 1.
    line: usize,
    /// The text between its boundaries, without white space.
    body: String,
}

/// Labels of blocks that are ignored: they come with keys and certificates, and say nothing about trust or identity.
const IGNORED_LABELS: [&str; 8] = [
    "CERTIFICATE REQUEST",
    "NEW CERTIFICATE REQUEST",
    "DH PARAMETERS",
    "X9.42 DH PARAMETERS",
    "DSA PARAMETERS",
    "EC PARAMETERS",
    "PUBLIC KEY",
    "RSA PUBLIC KEY",
];
const CERTIFICATES: [&str; 2] = ["CERTIFICATE", "X509 CERTIFICATE"];
const PRIVATE_KEYS: [&str; 3] = ["PRIVATE KEY", "EC PRIVATE KEY", "RSA PRIVATE KEY"];
/// Labels with a reason why they cannot be used.
const UNUSABLE: [(&str, &str); 8] = [
    (
        "TRUSTED CERTIFICATE",
        "is in OpenSSL's own format: convert it with `openssl x509 -in FILE -out NEW`",
    ),
    (
        "PKCS7",
        "is a bundle in another format: extract its certificates with `openssl pkcs7 -print_certs -in FILE -out NEW`",
    ),
    (
        "CMS",
        "is a bundle in another format: extract its certificates with `openssl pkcs7 -print_certs -in FILE -out NEW`",
    ),
    (
        "X509 CRL",
        "is a revocation list, which is not used: remove it, and replace the authority to withdraw its certificates",
    ),
    (
        "ENCRYPTED PRIVATE KEY",
        "is encrypted: write it without a passphrase with `openssl pkey -in FILE -out NEW`",
    ),
    (
        "OPENSSH PRIVATE KEY",
        "is an SSH key: convert it with `ssh-keygen -p -m PKCS8 -f FILE`",
    ),
    (
        "DSA PRIVATE KEY",
        "is a key type that TLS no longer supports: create an ECDSA key",
    ),
    ("PGP PUBLIC KEY BLOCK", "is a key for PGP, which has no use here"),
];

/// Returns all certificates of a file, in order; at least one. Private keys are ignored.
///
/// # Errors
/// [`Problem`]
pub fn certificates(file: &[u8]) -> Result<Vec<CertificateDer<'static>>, Problem> {
    let is_key = |label: &str| PRIVATE_KEYS.contains(&label) || label == "ENCRYPTED PRIVATE KEY";
    let blocks = select_blocks(file, "certificate", &CERTIFICATES, is_key)?;
    blocks
        .iter()
        .map(|block| block.decode("CERTIFICATE").map(|(_, der)| CertificateDer::from(der)))
        .collect()
}

/// Returns the only private key of a file. Certificates are ignored.
///
/// # Errors
/// [`Problem`], also for a second key, which would be ambiguous.
pub fn private_key(file: &[u8]) -> Result<PrivateKeyDer<'static>, Problem> {
    let keys = select_blocks(file, "private key", &PRIVATE_KEYS, |label| {
        CERTIFICATES.contains(&label)
    })?;
    if let [first, second, ..] = keys.as_slice() {
        let why = format!("a second private key; the first begins in line {}", first.line);
        return Err(second.problem(why));
    }
    let key = keys.first().ok_or_else(|| no_block_error(file, "private key"))?;
    let (kind, der) = key.decode(&key.label)?;
    PrivateKeyDer::from_pem(kind, der).ok_or_else(|| key.problem("is no private key"))
}

/// Returns the public keys and certificates of a file, each as separate PEM text with its line number.
///
/// # Errors
/// [`Problem`], also for a private key in the place of a public one.
pub fn public_keys(file: &[u8]) -> Result<Vec<(usize, String)>, Problem> {
    let blocks = select_blocks(
        file,
        "public key",
        &["PUBLIC KEY", "RSA PUBLIC KEY", "CERTIFICATE"],
        |_| false,
    )?;
    Ok(blocks
        .iter()
        .map(|block| (block.line, block.to_pem(&block.label)))
        .collect())
}

/// Returns the blocks with one of these labels; at least one. Other blocks are errors unless [`IGNORED_LABELS`] or
/// `is_ignored` allows them.
fn select_blocks(
    file: &[u8],
    kind: &str,
    labels: &[&str],
    is_ignored: impl Fn(&str) -> bool,
) -> Result<Vec<Block>, Problem> {
    let (mut wanted, mut others) = (Vec::new(), Vec::new());
    for block in parse_blocks(file)? {
        let label = block.label.as_str();
        if labels.contains(&label) {
            wanted.push(block);
        } else if !is_ignored(label) && !IGNORED_LABELS.contains(&label) {
            let why = UNUSABLE.iter().find(|(known, _)| *known == label);
            return Err(block.problem(match why {
                Some((_, why)) => format!("`{label}` {why}"),
                None => format!("`{label}` is no {kind}"),
            }));
        } else {
            others.push(block.label);
        }
    }
    match (wanted.is_empty(), others.first()) {
        (false, _) => Ok(wanted),
        (true, None) => Err(no_block_error(file, kind)),
        (true, Some(other)) => Err(Problem::Nothing(format!("holds no {kind}, only `{other}`"))),
    }
}

/// Explains why a file has no block of a kind.
fn no_block_error(file: &[u8], kind: &str) -> Problem {
    let why = match file {
        [] => "it is empty",
        // The first bytes of DER and PKCS #12: a sequence with its length in two bytes.
        [0x30, 0x82, ..] => {
            "it is binary (DER or PKCS #12): write it as PEM, such as with `openssl x509 -inform der -in FILE -out NEW`"
        }
        _ => "give a PEM file, with `-----BEGIN …-----` and `-----END …-----` around it",
    };
    Problem::Nothing(format!("holds no {kind}; {why}"))
}

/// Parses all blocks of a file.
fn parse_blocks(file: &[u8]) -> Result<Vec<Block>, Problem> {
    let text = text::decode_lossy(file);
    // Text copied from JSON or a variable has escaped newlines. Valid PEM contains no backslash.
    let text = text.replace("\\r", "").replace("\\n", "\n");
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    let line = |offset: usize| text.bytes().take(offset).filter(|byte| *byte == b'\n').count() + 1;
    let problem = |offset: usize, why: String| Problem::Block {
        line: line(offset),
        why,
    };
    let (mut blocks, mut open, mut outside) = (Vec::new(), None::<boundary::Boundary>, 0);
    for found in boundary::find_all(&text).map_err(|(offset, why)| problem(offset, why))? {
        let label = &found.label;
        match open.take() {
            None => {
                check_no_stray_body(&text, outside..found.start)
                    .map_err(|offset| problem(offset, MISSING_BEGIN.to_owned()))?;
                if !found.begins {
                    return Err(problem(
                        found.start,
                        format!("`{label}` ends here but has no BEGIN line"),
                    ));
                }
                open = Some(found);
            }
            Some(opening) if found.begins || opening.label != *label => {
                let event = if found.begins { "another begins" } else { "another ends" };
                let why = format!("`{}` has no end: {event} in line {}", opening.label, line(found.start));
                return Err(problem(opening.start, why));
            }
            Some(opening) => {
                let body =
                    extract_body(&text, opening.end..found.start).map_err(|(offset, why)| problem(offset, why))?;
                outside = found.end;
                blocks.push(Block {
                    label: opening.label,
                    line: line(opening.start),
                    body,
                });
            }
        }
    }
    if let Some(opening) = open {
        let why = format!("`{}` has no end: the file was cut off", opening.label);
        return Err(problem(opening.start, why));
    }
    check_no_stray_body(&text, outside..text.len()).map_err(|offset| problem(offset, MISSING_BEGIN.to_owned()))?;
    Ok(blocks)
}

const MISSING_BEGIN: &str = "looks like the inside of a block whose `-----BEGIN …-----` is missing";

/// Fails if text outside any block looks like the body of a certificate or key.
fn check_no_stray_body(text: &str, range: std::ops::Range<usize>) -> Result<(), usize> {
    let mut offset = range.start;
    for line in text.get(range).unwrap_or_default().split_inclusive('\n') {
        let word = line.trim();
        // DER that is longer than 127 bytes begins with `MI` in Base64.
        if word.len() >= 60 && word.starts_with("MI") && word.bytes().all(is_base64) {
            return Err(offset);
        }
        offset += line.len();
    }
    Ok(())
}

fn is_base64(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'+' | b'/' | b'=')
}

/// Returns the text between two boundaries, without white space.
fn extract_body(text: &str, range: std::ops::Range<usize>) -> Result<String, (usize, String)> {
    let start = range.start;
    let inside = text.get(range).unwrap_or_default();
    if let Some(offset) = inside.find("ENCRYPTED") {
        let why = "the key is encrypted: write it without a passphrase with `openssl pkey -in FILE -out NEW`";
        return Err((start + offset, why.to_owned()));
    }
    let mut body = String::with_capacity(inside.len());
    for (offset, character) in inside.char_indices() {
        match u8::try_from(character) {
            Ok(byte) if is_base64(byte) => body.push(character),
            // Some editors add zero-width spaces and byte-order marks to pasted text.
            _ if character.is_whitespace() || matches!(character, '\u{200b}' | '\u{feff}') => {}
            _ => {
                return Err((
                    start + offset,
                    format!("`{}` is not Base64", character.escape_default()),
                ));
            }
        }
    }
    Ok(body)
}

impl Block {
    fn problem(&self, why: impl Into<String>) -> Problem {
        Problem::Block {
            line: self.line,
            why: why.into(),
        }
    }

    /// Returns the block as canonical PEM.
    fn to_pem(&self, label: &str) -> String {
        let mut pem = format!("-----BEGIN {label}-----\n");
        let mut rest = self.body.as_str();
        while !rest.is_empty() {
            // The body is ASCII, so any offset is a character boundary.
            let (line, after) = rest.split_at(rest.len().min(64));
            pem.push_str(line);
            pem.push('\n');
            rest = after;
        }
        pem.push_str(&format!("-----END {label}-----\n"));
        pem
    }

    fn decode(&self, label: &str) -> Result<(SectionKind, Vec<u8>), Problem> {
        let damaged = || self.problem(format!("`{}` is damaged: part of it is missing", self.label));
        let (kind, der) =
            <(SectionKind, Vec<u8>)>::from_pem_slice(self.to_pem(label).as_bytes()).map_err(|_| damaged())?;
        match is_complete_der(&der) {
            true => Ok((kind, der)),
            false => Err(damaged()),
        }
    }
}

/// Returns true if the DER length matches its header. A lost line still leaves valid Base64.
fn is_complete_der(der: &[u8]) -> bool {
    let Some((0x30, rest)) = der.split_first() else {
        return false;
    };
    let (length, inside) = match rest {
        [short @ 0..=0x7f, inside @ ..] => (usize::from(*short), inside),
        [long @ 0x81..=0x84, rest @ ..] => {
            let Some((digits, inside)) = rest.split_at_checked(usize::from(long & 0x7f)) else {
                return false;
            };
            let length = digits.iter().fold(0, |length, digit| length << 8 | usize::from(*digit));
            (length, inside)
        }
        _ => return false,
    };
    length == inside.len()
}

#[cfg(test)]
mod tests;
