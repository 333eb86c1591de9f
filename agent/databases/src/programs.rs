//! The way in which Litestream's processes are started. An agent has its keepers start them, so that none outlives it.

use std::{fs::File, io, path::Path, process::Stdio};

use futures::{FutureExt as _, future::BoxFuture};
use tokio::process::{Child, Command};

/// The file in a program's folder that gets its standard output and its errors.
pub const OUTPUT_FILE: &str = "output";

/// Starts programs.
pub trait Programs: Send + Sync {
    /// Runs a command in a folder, and writes its output to [`OUTPUT_FILE`] there. `variables` add to this process's.
    ///
    /// # Errors
    /// The process cannot be created.
    fn start(&self, command: &[String], variables: &[(String, String)], folder: &Path) -> io::Result<Box<dyn Program>>;
}

/// A running program. Dropping this kills it.
pub trait Program: Send + Sync {
    /// Waits for its end, and returns true if it has succeeded.
    fn succeeded(&mut self) -> BoxFuture<'_, bool>;
}

/// Starts programs as plain children of this process.
pub(crate) struct Children;

impl Programs for Children {
    fn start(&self, command: &[String], variables: &[(String, String)], folder: &Path) -> io::Result<Box<dyn Program>> {
        let (program, arguments) = command.split_first().ok_or(io::ErrorKind::NotFound)?;
        let output = File::create(folder.join(OUTPUT_FILE))?;
        let child = Command::new(program)
            .args(arguments)
            .envs(variables.iter().cloned())
            .current_dir(folder)
            .stdin(Stdio::null())
            .stdout(output.try_clone()?)
            .stderr(output)
            .kill_on_drop(true)
            .spawn()?;
        Ok(Box::new(child))
    }
}

impl Program for Child {
    fn succeeded(&mut self) -> BoxFuture<'_, bool> {
        self.wait()
            .map(|status| status.is_ok_and(|status| status.success()))
            .boxed()
    }
}
