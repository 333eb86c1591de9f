//! Small disks that a test can fill.

use std::{
    path::{Path, PathBuf},
    process::Command,
};

use crate::{Error, Options, SOON, error::Doing as _, process, third_party::output_of, wait_until};

/// One mebibyte.
pub const MIB: u64 = 1 << 20;
/// A soft limit that suits a disk of a few hundred MiB.
pub const SOFT: u64 = 64 * MIB;
/// The hard limit that goes with [`SOFT`].
pub const HARD: u64 = 16 * MIB;

/// Returns options with low disk limits and short check intervals.
pub fn low_disk_limits(more: &[(&str, u64)]) -> Options {
    let marks = [
        ("STORAGE__DISK_SOFT_BYTES", SOFT),
        ("STORAGE__DISK_SOFT_PERCENT", 0),
        ("STORAGE__DISK_HARD_BYTES", HARD),
        ("STORAGE__DISK_CHECK_INTERVAL_MS", 100),
        ("RAFT__CHECKUP_INTERVAL_MS", 300),
    ];
    let all = marks.iter().chain(more);
    Options {
        environment: all
            .map(|(name, value)| (format!("MESHKIT_{name}"), value.to_string()))
            .collect(),
        ..Options::default()
    }
}

/// Reruns a test alone in a mount namespace, with a small tmpfs for its temporary files. Returns true in the inner run.
pub fn on_a_small_disk(test: &str, bytes: u64) -> bool {
    const INSIDE: &str = "MESHKIT_TEST_SMALL_DISK";
    if std::env::var_os(INSIDE).is_some() {
        return true;
    }
    let mount = tempfile::tempdir().unwrap();
    let at = mount.path();
    let script = "mount -t tmpfs -o \"size=$1\" tmpfs \"$2\" || exit; shift 2; exec \"$@\"";
    let mut unshare = Command::new("unshare");
    unshare.args(["-m", "--propagation", "private", "sh", "-c", script, "sh"]);
    unshare
        .arg(bytes.to_string())
        .arg(at)
        .arg(std::env::current_exe().unwrap());
    unshare.args([test, "--exact", "--nocapture", "--include-ignored"]);
    let done = output_of(unshare.env(INSIDE, at).env("TMPDIR", at), "install util-linux");
    let said = format!(
        "{}{}",
        String::from_utf8_lossy(&done.stdout),
        String::from_utf8_lossy(&done.stderr)
    );
    assert!(
        said.contains("running "),
        "cannot mount a small disk: {said}Run the test as root, or set MESHKIT_MISSING=mounts"
    );
    assert!(done.status.success() && said.contains("1 passed"), "{said}");
    false
}

/// Returns the free space of a directory's disk.
pub fn free_bytes(directory: &Path) -> u64 {
    let found = rustix::fs::statvfs(directory).unwrap();
    found.f_bavail * found.f_frsize
}

/// Fills a disk until only `leave` bytes are free.
pub fn fill(directory: &Path, name: &str, leave: u64) -> PathBuf {
    let file = directory.join(name);
    // A node may write between the measurement and the allocation.
    let filled = wait_until(SOON, "the disk to be filled", || {
        let length = free_bytes(directory).saturating_sub(leave).max(1).to_string();
        let status = Command::new("fallocate").args(["-l", &length]).arg(&file).status();
        status.unwrap().success()
    });
    filled.unwrap();
    file
}

/// A tmpfs that shrinks on demand, so that it is full without taking memory. It lasts as long as the mount namespace.
#[derive(Debug)]
pub struct Disk {
    path: PathBuf,
}

impl Disk {
    /// The size of a disk that is not full.
    const BYTES: u64 = 8_192 * MIB;

    /// Creates the directory `path`, and mounts a disk on it. Call it only in a private mount namespace.
    pub fn mount(path: &Path) -> Result<Self, Error> {
        std::fs::create_dir_all(path).doing(path.display())?;
        let disk = Self { path: path.to_owned() };
        disk.run_mount(&format!("mode=700,size={}", Self::BYTES))?;
        Ok(disk)
    }

    /// Shrinks the disk until only `bytes` are free. Fails if a process writes more than that meanwhile.
    pub fn leave_free(&self, bytes: u64) -> Result<(), Error> {
        let found = rustix::fs::statvfs(&self.path).doing(self.path.display())?;
        let used = (found.f_blocks - found.f_bfree) * found.f_frsize;
        self.run_mount(&format!("remount,size={}", used + bytes))
    }

    /// Undoes [`Disk::leave_free`].
    pub fn restore(&self) -> Result<(), Error> {
        self.run_mount(&format!("remount,size={}", Self::BYTES))
    }

    fn run_mount(&self, options: &str) -> Result<(), Error> {
        let mut command = Command::new("mount");
        command.args(["-t", "tmpfs", "-o", options, "tmpfs"]).arg(&self.path);
        process::run(command, SOON).ok().map(drop)
    }
}
