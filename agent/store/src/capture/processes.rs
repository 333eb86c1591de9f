//! The processes that write to a folder: the files that they have open or mapped, and their pause.

use std::{
    collections::BTreeSet,
    fs, io,
    os::unix::fs::MetadataExt as _,
    sync::Arc,
    thread::sleep,
    time::{Duration, Instant},
};

use rustix::{
    io::Errno,
    process::{Pid, Signal, kill_process},
};

use crate::{Error, ErrorKind, Result};

const STOP_WITHIN: Duration = Duration::from_secs(2);
const LOOK_FOR_STOP_EVERY: Duration = Duration::from_micros(100);

/// Lists the living processes of a key, each parent before its children.
pub type Processes = Arc<dyn Fn() -> Vec<Pid> + Send + Sync>;

/// Some files, by the numbers of their inodes.
pub(super) type Inodes = BTreeSet<u64>;

/// Returns `None` if a process hides what it has.
fn of_all(processes: &[Pid], read: fn(Pid, &mut Inodes) -> io::Result<()>) -> Option<Inodes> {
    let mut inodes = Inodes::new();
    for process in processes {
        if let Err(error) = read(*process, &mut inodes)
            && !matches!(Errno::from_io_error(&error), Some(Errno::NOENT | Errno::SRCH))
        {
            return None;
        }
    }
    Some(inodes)
}

/// Returns the files that are mapped for shared writing. Some may be of other disks, which only costs time.
pub(super) fn mapped_files(processes: &[Pid]) -> Option<Inodes> {
    of_all(processes, |process, inodes| {
        let maps = fs::read(format!("/proc/{process}/maps"))?;
        // Shared memory without a file looks like a deleted one.
        for line in maps
            .split(|byte| *byte == b'\n')
            .filter(|line| !line.ends_with(b" (deleted)"))
        {
            let mut fields = line.split(|byte| *byte == b' ');
            // The fields are the addresses, the permissions, the offset, the device and the inode.
            if let Some([_, b'w', _, b's']) = fields.nth(1)
                && let Some(Ok(inode)) = fields.nth(2).map(str::from_utf8)
                && let Ok(inode) = inode.parse()
            {
                inodes.insert(inode);
            }
        }
        Ok(())
    })
}

/// Returns the files that are open for writing, and so may be mapped at any time.
pub(super) fn writable_files(processes: &[Pid]) -> Option<Inodes> {
    of_all(processes, |process, inodes| {
        for descriptor in fs::read_dir(format!("/proc/{process}/fd"))? {
            // The link's own mode is that of the descriptor. Either look fails once that is closed.
            let descriptor = descriptor?;
            if descriptor.metadata().is_ok_and(|link| link.mode() & 0o200 != 0)
                && let Ok(file) = fs::metadata(descriptor.path())
                && file.is_file()
            {
                inodes.insert(file.ino());
            }
        }
        Ok(())
    })
}

/// The processes run none of their code until this is dropped. A system call that has begun may still end.
pub(super) struct Pause(Vec<Pid>);

impl Pause {
    pub fn begin(processes: &Processes) -> Result<Self> {
        let mut pause = Self(Vec::new());
        let deadline = Instant::now() + STOP_WITHIN;
        loop {
            // A stopped process starts no other, so a list from after all stops is complete.
            let have_stopped = pause.0.iter().all(|process| has_stopped(*process));
            let known = pause.0.len();
            for process in processes() {
                if !pause.0.contains(&process) && kill_process(process, Signal::STOP) != Err(Errno::SRCH) {
                    pause.0.push(process);
                }
            }
            if have_stopped && pause.0.len() == known {
                return Ok(pause);
            }

            if Instant::now() >= deadline {
                let detail = format!("the key's processes have not paused within {STOP_WITHIN:?}");
                return Err(Error::new(ErrorKind::Local, detail, "run them as the agent's user"));
            }
            sleep(LOOK_FOR_STOP_EVERY);
        }
    }
}

impl Drop for Pause {
    /// A parent that continued first could see its child as stopped.
    fn drop(&mut self) {
        for process in self.0.iter().rev() {
            // It fails only for a process that is gone.
            kill_process(*process, Signal::CONT).ok();
        }
    }
}

/// A thread that waits for the disk, or for the child of its `vfork`, stops before it runs again.
fn has_stopped(process: Pid) -> bool {
    let mut threads = fs::read_dir(format!("/proc/{process}/task"))
        .into_iter()
        .flatten()
        .flatten();
    threads.all(|thread| {
        let stat = fs::read(thread.path().join("stat")).unwrap_or_default();
        let after_name = stat.rsplit(|byte| *byte == b')').next().unwrap_or_default();
        !matches!(after_name, [b' ', b'R' | b'S', ..])
    })
}
