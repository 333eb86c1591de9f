//! The output streams and their terminal properties.

use std::{
    io::{self, IsTerminal as _, Write},
    os::fd::AsFd as _,
};

use jiff::Timestamp;
use tokio::{io::Interest, net::unix::pipe};

/// Standard output, standard error and their terminal properties. Tests pass in their own.
pub struct Streams {
    /// Data.
    pub out: Box<dyn Write + Send>,
    /// Prompts, progress, notes and errors.
    pub err: Box<dyn Write + Send>,
    /// True if prompts are possible: standard input and standard error are terminals.
    pub can_prompt: bool,
    /// True if standard output is a terminal.
    pub out_is_terminal: bool,
    /// True if `out` is the process's standard output.
    pub out_is_process: bool,
    /// Width of the terminal behind standard output, if there is one.
    pub terminal_width: Option<usize>,
    /// True once standard output carries a file's content. All other output then goes to standard error.
    pub out_is_data: bool,
    /// True if standard error is a terminal, so that progress may be shown.
    pub err_is_terminal: bool,
    /// True if data may be coloured.
    pub colour: bool,
    /// True if errors may be coloured.
    pub err_colour: bool,
    /// The reference for relative times.
    pub now: Timestamp,
}

fn terminal_width() -> Option<usize> {
    let size = rustix::termios::tcgetwinsize(io::stdout()).ok()?;
    match size.ws_col {
        // A serial console reports no size.
        0 => std::env::var("COLUMNS").ok()?.parse().ok().filter(|width| *width > 0),
        width => Some(width.into()),
    }
}

/// Waits until the reader of standard output has closed its end, without writing to it.
///
/// # Errors
/// Standard output cannot be polled, for example because it is a file.
pub async fn stdout_closed() -> io::Result<()> {
    // The unchecked constructor leaves the descriptor in blocking mode, and also accepts a socket.
    let stdout = pipe::Sender::from_owned_fd_unchecked(io::stdout().as_fd().try_clone_to_owned()?)?;
    while !stdout.ready(Interest::WRITABLE).await?.is_write_closed() {
        // `WouldBlock` clears the readiness, so that the next wait lasts until the next event.
        drop(stdout.try_io::<()>(|| Err(io::ErrorKind::WouldBlock.into())));
    }
    Ok(())
}

impl Streams {
    /// Returns the process's streams. Colour is used only on a terminal, and never if `NO_COLOR` is set or `TERM` is
    /// `dumb`.
    pub fn from_process() -> Self {
        let (stdin, stdout, stderr) = (
            io::stdin().is_terminal(),
            io::stdout().is_terminal(),
            io::stderr().is_terminal(),
        );
        let set = |name: &str| std::env::var_os(name).is_some_and(|value| !value.is_empty());
        let colour = !set("NO_COLOR") && std::env::var_os("TERM").is_none_or(|term| term != "dumb");
        Self {
            out: Box::new(io::BufWriter::new(io::stdout())),
            err: Box::new(io::stderr()),
            can_prompt: stdin && stderr,
            out_is_terminal: stdout,
            out_is_process: true,
            terminal_width: terminal_width(),
            out_is_data: false,
            err_is_terminal: stderr,
            colour: colour && stdout,
            err_colour: colour && stderr,
            now: Timestamp::now(),
        }
    }

    /// Returns streams that are not terminals, such as memory buffers.
    pub fn plain(out: Box<dyn Write + Send>, err: Box<dyn Write + Send>, now: Timestamp) -> Self {
        Self {
            out,
            err,
            can_prompt: false,
            out_is_terminal: false,
            out_is_process: false,
            terminal_width: None,
            out_is_data: false,
            err_is_terminal: false,
            colour: false,
            err_colour: false,
            now,
        }
    }

    /// Returns the stream for a command's result.
    pub fn result_stream(&mut self) -> &mut (dyn Write + Send) {
        match self.out_is_data {
            true => &mut *self.err,
            false => &mut *self.out,
        }
    }

    /// Flushes standard output.
    pub fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }

    /// Writes a line to standard error. Write errors are ignored, because there is nowhere to report them.
    pub fn eprint(&mut self, text: &str) {
        drop(writeln!(self.err, "{text}"));
    }
}
