//! Supervises a process that takes orders and replies, one line at a time.

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{ChildStdin, Command, Stdio};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use crate::error::Doing;
use crate::{Error, Running};

/// A child with piped standard input and output; killed when dropped. Every error names it.
#[derive(Debug)]
pub struct Scripted {
    /// The process.
    pub running: Running,
    name: String,
    orders: Option<ChildStdin>,
    replies: mpsc::Receiver<String>,
}

impl Scripted {
    /// Starts a child that may exit by itself.
    pub fn start(name: &str, mut command: Command) -> Result<Self, Error> {
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut running = Running::start(command)?;
        let (orders, output) = running.pipes()?;
        let (sender, replies) = mpsc::channel();
        let mut lines = BufReader::new(output).lines().map_while(Result::ok);
        std::thread::spawn(move || lines.try_for_each(|line| sender.send(line)));
        Ok(Self {
            running,
            name: name.to_owned(),
            orders: Some(orders),
            replies,
        })
    }

    /// Starts a child whose exit fails the test, like [`Running::start_needed`].
    pub fn start_needed(name: &str, command: Command) -> Result<Self, Error> {
        Self::start(name, command).inspect(|child| child.running.watch(name))
    }

    /// Writes one line.
    pub fn send(&mut self, order: &str) -> Result<(), Error> {
        let context = format!("cannot send `{order}` to {}", self.name);
        let orders = self.orders.as_mut().ok_or("its input is closed").doing(&context)?;
        orders.write_all(format!("{order}\n").as_bytes()).doing(context)
    }

    /// Returns the next line. Fails at once if the child has exited.
    pub fn receive(&self, timeout: Duration) -> Result<String, Error> {
        self.replies.recv_timeout(timeout).map_err(|error| match error {
            RecvTimeoutError::Timeout => Error::new(format!("{} has not replied after {timeout:?}", self.name)),
            RecvTimeoutError::Disconnected => Error::new(format!("{} has exited", self.name)),
        })
    }

    /// Writes one line, and returns the reply.
    pub fn ask(&mut self, order: &str, timeout: Duration) -> Result<String, Error> {
        self.send(order)?;
        self.receive(timeout)
    }

    /// Closes the child's input, which asks it to exit.
    pub fn close_input(&mut self) {
        self.orders = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn child_replies_until_its_exit_which_is_reported_by_name() {
        let mut child = Scripted::start("the echo", Command::new("cat")).unwrap();
        assert_eq!(child.ask("hello", Duration::MAX).unwrap(), "hello");
        child.close_input();
        assert_eq!(
            child.receive(crate::SOON).unwrap_err().to_string(),
            "the echo has exited"
        );
    }
}
