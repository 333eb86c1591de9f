//! Makes a node half work: its disk hangs or fails, or it rarely gets to run.

use std::{
    ffi::OsStr,
    fs,
    path::{Path, PathBuf},
    sync::mpsc::{self, RecvTimeoutError},
    thread::{self, JoinHandle},
    time::Duration,
};

use rustix::process::{Pid, Signal, kill_process};

use crate::{Error, error::Doing as _, shim};

/// The state of a process's `fsync`.
#[derive(Debug, Clone, Copy)]
pub enum Fsync {
    /// It works.
    Works,
    /// It blocks.
    Hangs,
    /// It returns `EIO`.
    Fails,
    /// It works, but writes to standard error block.
    LogHangs,
}

/// Disks whose `fsync` the test controls, for each process that has `sick_disk.c` preloaded.
#[derive(Debug)]
pub struct SickDisks {
    shim: PathBuf,
    folder: PathBuf,
}

impl SickDisks {
    /// Compiles the shim with `cc`, into `place`.
    pub fn make(place: &Path) -> Result<Self, Error> {
        Ok(Self {
            shim: shim::compile(place, "sick_disk", include_str!("sick_disk.c"))?,
            folder: place.to_owned(),
        })
    }

    /// Changes the disk of one process.
    pub fn set(&self, pid: u32, fsync: Fsync) -> Result<(), Error> {
        let text = match fsync {
            Fsync::Works => "",
            Fsync::Hangs => "hang",
            Fsync::Fails => "fail",
            Fsync::LogHangs => "log",
        };
        let file = self.folder.join(pid.to_string());
        fs::write(&file, text).doing(file.display())
    }

    /// Returns the variables that give a process such a disk.
    pub fn environment(&self) -> [(&str, &OsStr); 2] {
        [
            ("LD_PRELOAD", self.shim.as_os_str()),
            ("MESHKIT_TEST_DISK", self.folder.as_os_str()),
        ]
    }
}

/// Lets a process run for only 5 % of the time, until it is dropped. The process must outlive it.
#[derive(Debug)]
pub struct Crawl(Option<(mpsc::Sender<()>, JoinHandle<()>)>);

impl Crawl {
    /// Stops and continues the process once in each `cycle`.
    pub fn start(pid: u32, cycle: Duration) -> Result<Self, Error> {
        let pid = Pid::from_raw(pid.cast_signed()).ok_or_else(|| Error::new("the process has no id"))?;
        let (end, ended) = mpsc::channel();
        let thread = thread::spawn(move || {
            while ended.recv_timeout(cycle / 20) == Err(RecvTimeoutError::Timeout) {
                kill_process(pid, Signal::STOP).ok();
                thread::sleep(cycle * 19 / 20);
                kill_process(pid, Signal::CONT).ok();
            }
        });
        Ok(Self(Some((end, thread))))
    }
}

impl Drop for Crawl {
    fn drop(&mut self) {
        if let Some((end, thread)) = self.0.take() {
            drop(end);
            thread.join().ok();
        }
    }
}
