//! The output and exit code of a program.

use crate::Error;

/// A program's whole output.
#[derive(Clone, Debug)]
pub struct Output {
    /// The command, for messages.
    pub command: String,
    /// Standard output.
    pub stdout: String,
    /// Standard error.
    pub stderr: String,
    /// The exit code. `None` if the program was killed by a signal, could not be started, or timed out.
    pub code: Option<i32>,
}

impl Output {
    /// Returns true if the exit code is 0.
    pub fn success(&self) -> bool {
        self.code == Some(0)
    }

    /// Returns `self` if the exit code is 0, and otherwise an error with the whole output.
    pub fn ok(self) -> Result<Self, Error> {
        self.expect_code(0)
    }

    /// Returns `self` if the exit code is `code`, and otherwise an error with the whole output.
    pub fn expect_code(self, code: i32) -> Result<Self, Error> {
        if self.code == Some(code) {
            return Ok(self);
        }
        let ended = self
            .code
            .map_or_else(|| "no exit code".to_owned(), |code| format!("exit code {code}"));
        Err(Error::new(format!(
            "`{}` ended with {ended} instead of {code}\n--- stdout\n{}--- stderr\n{}",
            self.command, self.stdout, self.stderr
        )))
    }

    /// Parses standard output as JSON.
    pub fn json(&self) -> Result<serde_json::Value, Error> {
        serde_json::from_str(&self.stdout).map_err(|error| {
            Error::new(format!(
                "`{}` printed no JSON ({error})\n--- stdout\n{}--- stderr\n{}",
                self.command, self.stdout, self.stderr
            ))
        })
    }
}
