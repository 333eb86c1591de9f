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
const BESIDE: [&str; 8] = [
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
    let blocks = of_kind(file, "certificate", &CERTIFICATES, is_key)?;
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
    let keys = of_kind(file, "private key", &PRIVATE_KEYS, |label| {
        CERTIFICATES.contains(&label)
    })?;
    if let [first, second, ..] = keys.as_slice() {
        let why = format!("a second private key; the first begins in line {}", first.line);
        return Err(second.problem(why));
    }
    let key = keys.first().ok_or_else(|| nothing(file, "private key"))?;
    let (kind, der) = key.decode(&key.label)?;
    PrivateKeyDer::from_pem(kind, der).ok_or_else(|| key.problem("is no private key"))
}

/// Returns the public keys and certificates of a file, each as separate PEM text with its line number.
///
/// # Errors
/// [`Problem`], also for a private key in the place of a public one.
pub fn public_keys(file: &[u8]) -> Result<Vec<(usize, String)>, Problem> {
    let blocks = of_kind(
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

/// Returns the blocks with one of these labels; at least one. Other blocks are errors unless [`BESIDE`] or `beside`
/// allows them.
fn of_kind(file: &[u8], what: &str, labels: &[&str], beside: impl Fn(&str) -> bool) -> Result<Vec<Block>, Problem> {
    let (mut wanted, mut others) = (Vec::new(), Vec::new());
    for block in blocks(file)? {
        let label = block.label.as_str();
        if labels.contains(&label) {
            wanted.push(block);
        } else if !beside(label) && !BESIDE.contains(&label) {
            let why = UNUSABLE.iter().find(|(known, _)| *known == label);
            return Err(block.problem(match why {
                Some((_, why)) => format!("`{label}` {why}"),
                None => format!("`{label}` is no {what}"),
            }));
        } else {
            others.push(block.label);
        }
    }
    match (wanted.is_empty(), others.first()) {
        (false, _) => Ok(wanted),
        (true, None) => Err(nothing(file, what)),
        (true, Some(other)) => Err(Problem::Nothing(format!("holds no {what}, only `{other}`"))),
    }
}

/// Explains why a file has no block of a kind.
fn nothing(file: &[u8], what: &str) -> Problem {
    let why = match file {
        [] => "it is empty",
        // The first bytes of DER and PKCS #12: a sequence with its length in two bytes.
        [0x30, 0x82, ..] => {
            "it is binary (DER or PKCS #12): write it as PEM, such as with `openssl x509 -inform der -in FILE -out NEW`"
        }
        _ => "give a PEM file, with `-----BEGIN …-----` and `-----END …-----` around it",
    };
    Problem::Nothing(format!("holds no {what}; {why}"))
}

/// Every block of a file.
fn blocks(file: &[u8]) -> Result<Vec<Block>, Problem> {
    let text = text::decode_ascii_of(file);
    // Text copied from JSON or a variable has escaped newlines. Valid PEM contains no backslash.
    let text = text.replace("\\r", "").replace("\\n", "\n");
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    let line = |at: usize| text.bytes().take(at).filter(|byte| *byte == b'\n').count() + 1;
    let problem = |at: usize, why: String| Problem::Block { line: line(at), why };
    let (mut blocks, mut open, mut outside) = (Vec::new(), None::<boundary::Boundary>, 0);
    for found in boundary::all(&text).map_err(|(at, why)| problem(at, why))? {
        let label = &found.label;
        match open.take() {
            None => {
                no_lost_beginning(&text, outside..found.start).map_err(|at| problem(at, LOST_BEGINNING.to_owned()))?;
                if !found.begins {
                    return Err(problem(
                        found.start,
                        format!("`{label}` ends here but has no BEGIN line"),
                    ));
                }
                open = Some(found);
            }
            Some(begun) if found.begins || begun.label != *label => {
                let what = if found.begins { "another begins" } else { "another ends" };
                let why = format!("`{}` has no end: {what} in line {}", begun.label, line(found.start));
                return Err(problem(begun.start, why));
            }
            Some(begun) => {
                let body = body(&text, begun.end..found.start).map_err(|(at, why)| problem(at, why))?;
                outside = found.end;
                blocks.push(Block {
                    label: begun.label,
                    line: line(begun.start),
                    body,
                });
            }
        }
    }
    if let Some(begun) = open {
        let why = format!("`{}` has no end: the file was cut off", begun.label);
        return Err(problem(begun.start, why));
    }
    no_lost_beginning(&text, outside..text.len()).map_err(|at| problem(at, LOST_BEGINNING.to_owned()))?;
    Ok(blocks)
}

const LOST_BEGINNING: &str = "looks like the inside of a block whose `-----BEGIN …-----` is missing";

/// Fails if text outside any block looks like the body of a certificate or key.
fn no_lost_beginning(text: &str, range: std::ops::Range<usize>) -> Result<(), usize> {
    let mut at = range.start;
    for line in text.get(range).unwrap_or_default().split_inclusive('\n') {
        let word = line.trim();
        // `MI` is how DER begins in Base64 wherever it is longer than 127 bytes.
        if word.len() >= 60 && word.starts_with("MI") && word.bytes().all(is_base64) {
            return Err(at);
        }
        at += line.len();
    }
    Ok(())
}

fn is_base64(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'+' | b'/' | b'=')
}

/// Returns the text between two boundaries, without white space.
fn body(text: &str, range: std::ops::Range<usize>) -> Result<String, (usize, String)> {
    let start = range.start;
    let inside = text.get(range).unwrap_or_default();
    if let Some(at) = inside.find("ENCRYPTED") {
        let why = "the key is encrypted: write it without a passphrase with `openssl pkey -in FILE -out NEW`";
        return Err((start + at, why.to_owned()));
    }
    let mut body = String::with_capacity(inside.len());
    for (at, character) in inside.char_indices() {
        match u8::try_from(character) {
            Ok(byte) if is_base64(byte) => body.push(character),
            // Some editors add them to what is pasted.
            _ if character.is_whitespace() || matches!(character, '\u{200b}' | '\u{feff}') => {}
            _ => return Err((start + at, format!("`{}` is not Base64", character.escape_default()))),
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
            // All of it is ASCII.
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
        match is_whole(&der) {
            true => Ok((kind, der)),
            false => Err(damaged()),
        }
    }
}

/// Returns true if the DER length matches its header. A lost line still leaves valid Base64.
fn is_whole(der: &[u8]) -> bool {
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
