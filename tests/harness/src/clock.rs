//! Skews the wall clock of a process, by preloading `clock_off.c` into it.

use std::ffi::OsStr;
use std::fs;
use std::path::{Path, PathBuf};

use crate::error::Doing;
use crate::{Error, shim};

/// A wall clock that the test sets.
#[derive(Debug)]
pub struct Clock {
    shim: PathBuf,
    file: PathBuf,
}

impl Clock {
    /// Compiles the shim with `cc`, into `place`. The clock starts without an offset.
    pub fn make(place: &Path) -> Result<Self, Error> {
        let shim = shim::compile(place, "clock_off", include_str!("clock_off.c"))?;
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
