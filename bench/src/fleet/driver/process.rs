//! The driver's handle of a worker process.

use std::{
    io::Write as _,
    process::{ChildStdin, Command, Stdio},
};

use harness::{Running, Signal};
use tokio::{
    io::{AsyncBufReadExt as _, BufReader, Lines},
    process::ChildStdout,
};

use crate::{
    Error, Result,
    fleet::terms::{PATIENCE, Tally, within},
};

/// A worker process. Dropping it kills it.
pub(super) struct Worker {
    process: Running,
    orders: ChildStdin,
    replies: Lines<BufReader<ChildStdout>>,
}

impl Worker {
    /// Starts a worker, and waits until all its members and routers run.
    pub async fn start(mut command: Command) -> Result<Self> {
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = Running::start(command)?;
        let (orders, replies) = process.pipes()?;
        let mut worker = Self {
            process,
            orders,
            replies: BufReader::new(ChildStdout::from_std(replies)?).lines(),
        };
        worker.receive().await?;
        Ok(worker)
    }

    pub fn pid(&self) -> u32 {
        self.process.pid()
    }

    pub fn kill(&mut self) -> Result<()> {
        Ok(self.process.signal(Signal::KILL)?)
    }

    pub fn send(&mut self, order: &str) -> Result<()> {
        Ok(writeln!(self.orders, "{order}")?)
    }

    /// Returns the numbers of the next reply.
    pub async fn receive(&mut self) -> Result<Vec<u64>> {
        let line = within(5 * PATIENCE, "a worker's reply", async {
            Ok(self.replies.next_line().await?)
        });
        let exited = || Error::Invalid("cannot go on: a worker has exited; see its error above".to_owned());
        let line = line.await?.ok_or_else(exited)?;
        Ok(line.split_whitespace().flat_map(str::parse).collect())
    }

    pub async fn tally(&mut self) -> Result<Tally> {
        self.send("tally")?;
        Tally::from_numbers(&self.receive().await?)
    }
}
