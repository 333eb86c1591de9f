//! Files that are encrypted to a public key, in the format of [age](https://age-encryption.org).
//!
//! The program `age` does all cryptography, so every kind of key that it knows works, including its plugins.

use std::{
    fs::File,
    io::{self, Cursor, ErrorKind, Read},
    os::unix::fs::FileExt as _,
    path::Path,
    process::{Child, ChildStdout, Command, Stdio},
};

/// The first bytes of an encrypted file, in its binary and in its text form.
const SIGNATURES: [&[u8]; 2] = [b"age-encryption.org/", b"-----BEGIN AGE ENCRYPTED FILE"];
/// The number of bytes that is enough to find a signature.
const HEAD_BYTES: usize = 32;
/// The longest error text that is taken from `age`.
const COMPLAINT_BYTES_MAX: u64 = 4096;

/// Checks that a text has the form of a public key.
///
/// # Errors
/// It has not. The message leaves the text out, because it may be a private key.
pub fn check_recipient(text: &str) -> Result<(), &'static str> {
    if text.starts_with("age1") || text.starts_with("ssh-") {
        return Ok(());
    }
    Err("it is no public key. Give one that begins with age1 or ssh-, as `age-keygen -y FILE` prints it")
}

/// Returns the content of `source`, encrypted to each of the public keys.
///
/// # Errors
/// A key is malformed, or `age` cannot be started. Other failures are errors of the reader.
pub fn encrypt(source: File, recipients: &[String]) -> io::Result<impl Read + use<>> {
    let mut command = Command::new("age");
    command.arg("--encrypt");
    for recipient in recipients {
        check_recipient(recipient).map_err(|why| io::Error::other(format!("cannot use a recipient: {why}")))?;
        command.arg("--recipient").arg(recipient);
    }
    AgeOutput::start(command, source)
}

/// Returns the plain content of `source`. An encrypted file needs `identity`, the file of its private key.
/// A plain file ignores the key, so that one command reads both.
///
/// # Errors
/// The file is encrypted and there is no key, or `age` cannot be started. Other failures are errors of the reader.
pub fn plain_content(mut source: File, identity: Option<&Path>) -> io::Result<Box<dyn Read + Send>> {
    if let Some(identity) = identity
        && may_be_encrypted(&source)
    {
        let mut command = Command::new("age");
        command.args(["--decrypt", "--identity"]).arg(identity);
        return Ok(Box::new(AgeOutput::start(command, source)?));
    }

    let mut head = Vec::new();
    source.by_ref().take(HEAD_BYTES as u64).read_to_end(&mut head)?;
    if has_signature(&head) {
        return Err(io::Error::other(
            "it is encrypted with age. Name the file of its private key with --identity",
        ));
    }
    Ok(Box::new(Cursor::new(head).chain(source)))
}

/// Looks at the start of a file without consuming it. A pipe does not allow that, so it may be encrypted.
fn may_be_encrypted(file: &File) -> bool {
    let mut head = [0; HEAD_BYTES];
    file.read_exact_at(&mut head, 0).is_err() || has_signature(&head)
}

fn has_signature(head: &[u8]) -> bool {
    SIGNATURES.iter().any(|signature| head.starts_with(signature))
}

/// The output of a running `age`. It ends with an error unless the program has succeeded.
struct AgeOutput {
    child: Child,
    output: ChildStdout,
}

impl AgeOutput {
    fn start(mut command: Command, input: File) -> io::Result<Self> {
        command.stdin(input).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command
            .spawn()
            .map_err(|error| io::Error::other(format!("cannot run `age`: {error}. Install the package age")))?;
        let output = child.stdout.take().ok_or(ErrorKind::BrokenPipe)?;
        Ok(Self { child, output })
    }

    fn check_exit(&mut self) -> io::Result<()> {
        let mut complaint = Vec::new();
        if let Some(errors) = self.child.stderr.take() {
            errors.take(COMPLAINT_BYTES_MAX).read_to_end(&mut complaint)?;
        }

        let status = self.child.wait()?;
        if status.success() {
            return Ok(());
        }

        // The later lines only ask for reports of unhelpful errors.
        let complaint = String::from_utf8_lossy(&complaint);
        Err(io::Error::other(match complaint.lines().next() {
            Some(line) => line.to_owned(),
            None => format!("`age` has failed: {status}"),
        }))
    }
}

impl Read for AgeOutput {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.output.read(buffer)?;
        if count == 0 && !buffer.is_empty() {
            self.check_exit()?;
        }
        Ok(count)
    }
}

impl Drop for AgeOutput {
    fn drop(&mut self) {
        // A process that has given up root cannot kill its child, which then ends at the closed pipe.
        if self.child.kill().is_ok() {
            drop(self.child.wait());
        }
    }
}
