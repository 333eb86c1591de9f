//! The command that a keeper runs.

use std::{
    fs::File,
    io,
    os::{
        fd::{AsFd as _, BorrowedFd},
        unix::fs::FileExt as _,
    },
    path::PathBuf,
    process::Command,
};

use rustix::fs::{MemfdFlags, memfd_create};
use serde::{Deserialize, Serialize};

use crate::{confinement::Confinement, order::Order};

/// The command that a keeper runs.
#[derive(Default, Serialize, Deserialize)]
pub struct Program {
    /// The program's name, and its arguments.
    pub command: Vec<String>,
    /// Added to the agent's environment.
    pub variables: Vec<(String, String)>,
    /// Removed from the agent's environment.
    pub hidden_variables: Vec<String>,
    /// The place of its output and its errors.
    pub output: Output,
    /// Without one, the command may do all that the agent may.
    pub confinement: Option<Confinement>,
}

/// The place of a command's output and errors.
#[derive(Default, Serialize, Deserialize)]
pub enum Output {
    /// The command writes to the agent's streams.
    #[default]
    Inherited,
    /// The command writes to this file, and runs in the file's folder.
    File(PathBuf),
    /// The keeper passes each line on to the agent's streams, as `[LABEL] LINE`, and keeps the last lines.
    Labelled(String),
}

impl Program {
    /// It travels in a file, because a command can be longer than a message.
    pub(crate) fn send(&self, socket: BorrowedFd<'_>) -> io::Result<()> {
        let file = File::from(memfd_create("program", MemfdFlags::CLOEXEC)?);
        file.write_all_at(&serde_json::to_vec(self)?, 0)?;
        Order::Program.send(socket, Some(file.as_fd()))
    }

    pub(crate) fn receive(socket: BorrowedFd<'_>) -> io::Result<Self> {
        match Order::receive(socket)? {
            (Order::Program, Some(file)) => Ok(serde_json::from_str(&io::read_to_string(File::from(file))?)?),
            _ => Err(io::ErrorKind::InvalidData.into()),
        }
    }

    /// Returns the label of its output, if it has one.
    pub(crate) fn label(&self) -> Option<&str> {
        match &self.output {
            Output::Labelled(label) => Some(label),
            Output::Inherited | Output::File(_) => None,
        }
    }

    /// Prepares the command. The caller adds the pipes for labelled output.
    pub(crate) fn to_command(&self) -> io::Result<Command> {
        let (program, arguments) = self.command.split_first().ok_or(io::ErrorKind::NotFound)?;
        let mut command = Command::new(program);
        if let Some(confinement) = &self.confinement {
            confinement.apply_to(&mut command)?;
        }

        command.args(arguments).envs(self.variables.iter().cloned());
        for name in &self.hidden_variables {
            command.env_remove(name);
        }

        if let Output::File(path) = &self.output {
            let output = File::create(path)?;
            command.stdout(output.try_clone()?).stderr(output);
            command.current_dir(path.parent().ok_or(io::ErrorKind::NotFound)?);
        }
        Ok(command)
    }
}
