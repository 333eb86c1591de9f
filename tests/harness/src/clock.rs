//! Skews the wall clock of a process, by preloading `clock_off.c` into it.

use std::ffi::OsStr;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::error::Doing;
use crate::{Error, SOON, process};

/// A wall clock that the test sets.
#[derive(Debug)]
pub struct Clock {
    shim: PathBuf,
    file: PathBuf,
}

impl Clock {
    /// Compiles the shim with `cc`, into `place`. The clock starts without an offset.
    pub fn make(place: &Path) -> Result<Self, Error> {
        let (source, shim) = (place.join("clock_off.c"), place.join("clock_off.so"));
        fs::write(&source, include_str!("clock_off.c")).doing(source.display())?;
        let mut compiler = Command::new("cc");
        compiler.args(["-shared", "-fPIC", "-O1", "-o"]);
        compiler.arg(&shim).arg(source).arg("-ldl");
        process::run(compiler, 2 * SOON).ok()?;
        let file = place.join("clock");
        let clock = Self { shim, file };
        clock.set(0)?;
        Ok(clock)
    }

    /// Steps the clock to this many seconds ahead of the machine's.
    pub fn set(&self, seconds: i64) -> Result<(), Error> {
        let new = self.file.with_extension("new");
        fs::write(&new, seconds.to_string()).doing(new.display())?;
        fs::rename(new, &self.file).doing(self.file.display())
    }

    /// Returns the variables that give a process this clock.
    pub fn environment(&self) -> [(&str, &OsStr); 2] {
        [
            ("LD_PRELOAD", self.shim.as_os_str()),
            ("MESHKIT_TEST_CLOCK", self.file.as_os_str()),
        ]
    }
}
