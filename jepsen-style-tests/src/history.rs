//! The history of client requests and responses. It is written to disk as it happens.
//!
//! Each line is one JSON object, and the lines are in real-time order. An operation's `invoke` is written before its
//! request is sent, and its end after the response arrives, both under one lock.

use std::{
    collections::BTreeMap,
    fs::File,
    io::{BufRead as _, BufReader, Write as _},
    path::{Path, PathBuf},
    sync::atomic::{AtomicU64, Ordering},
    time::Instant,
};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::{Error, Result};

/// The value of a register before the first write.
pub const INITIAL: u64 = 0;

/// An operation on a register.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "call", rename_all = "lowercase")]
pub enum Call {
    /// Reads the value.
    Read,
    /// Sets the value unconditionally.
    Write {
        /// The new value, unique in the history.
        to: u64,
    },
    /// Sets the value if it is still `from`, as checked by its ETag.
    Cas {
        /// The value seen before.
        from: u64,
        /// The new value, unique in the history.
        to: u64,
    },
}

impl Call {
    /// Returns the value that it writes, if any.
    pub fn written_value(&self) -> Option<u64> {
        match self {
            Self::Read => None,
            Self::Write { to } | Self::Cas { to, .. } => Some(*to),
        }
    }
}

/// The outcome of an operation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "lowercase")]
pub enum End {
    /// It succeeded.
    Ok {
        /// The register's value in the response.
        value: Option<u64>,
        /// The revision that gave the register this value.
        changed: u64,
        /// The mesh's revision in the response.
        shown: Option<u64>,
        /// Number of requests: more than one if it was redirected or retried.
        attempts: u32,
    },
    /// It did not take effect, and never will.
    Fail {
        /// The error code.
        code: String,
        /// The error message.
        detail: String,
    },
    /// The outcome is unknown: it may have taken effect, or may still.
    Info {
        /// The error code.
        code: String,
        /// The error message.
        detail: String,
    },
}

/// One line.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Event {
    /// An operation begins.
    Invoke {
        /// Microseconds since the history began.
        at_us: u64,
        /// The operation.
        invoke: u64,
        /// The client.
        process: u32,
        /// The node that the client tries first.
        node: u64,
        /// The register.
        key: String,
        /// The request.
        #[serde(flatten)]
        call: Call,
    },
    /// An operation ends.
    End {
        /// Microseconds since the history began.
        at_us: u64,
        /// The operation.
        op: u64,
        /// The outcome.
        #[serde(flatten)]
        end: End,
    },
    /// The nemesis did something.
    Fault {
        /// Microseconds since the history began.
        at_us: u64,
        /// A description of the fault and its target.
        fault: String,
    },
    /// An emergency failover cut off the end of the mesh's history.
    Fork {
        /// Microseconds since the history began.
        at_us: u64,
        /// The last revision that survived.
        last_kept: u64,
    },
}

/// The operations between two emergency failovers. Revisions of different eras are not comparable.
#[derive(Debug, Clone)]
pub struct Era {
    /// In order of invocation.
    pub operations: Vec<Operation>,
    /// The last revision that survived the era. It is `u64::MAX` for the last era.
    pub last_kept: u64,
}

/// One operation, assembled from its two lines.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Operation {
    /// Its number.
    pub id: u64,
    /// The client.
    pub process: u32,
    /// The node that the client tried first.
    pub node: u64,
    /// The register.
    pub key: String,
    /// The request.
    pub call: Call,
    /// The line at which it began, from 0.
    pub began: usize,
    /// The line at which it ended, and its outcome. `None` if the history ends first.
    pub ended: Option<(usize, End)>,
    /// Microseconds since the history began.
    pub began_us: u64,
    /// Microseconds since the history began.
    pub ended_us: Option<u64>,
}

impl Operation {
    /// Returns true if it is known to have succeeded.
    pub fn is_ok(&self) -> bool {
        matches!(self.ended, Some((_, End::Ok { .. })))
    }

    /// Returns its error code, if any.
    pub fn code(&self) -> Option<&str> {
        match &self.ended {
            Some((_, End::Fail { code, .. } | End::Info { code, .. })) => Some(code),
            Some((_, End::Ok { .. })) | None => None,
        }
    }
}

/// A whole history.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct History {
    /// In order of time.
    pub events: Vec<Event>,
}

impl History {
    /// Reads a recorded history. A last line that was cut off by a crash is left out.
    ///
    /// # Errors
    /// The file cannot be read, or a line is not an event.
    pub fn read(path: &Path) -> Result<Self> {
        let failed = |error| Error::File {
            path: path.to_owned(),
            error,
        };
        let mut lines = BufReader::new(File::open(path).map_err(failed)?);
        let mut events = Vec::new();
        let mut text = String::new();
        while lines.read_line(&mut text).map_err(failed)? > 0 && text.ends_with('\n') {
            let event = serde_json::from_str(&text);
            events.push(event.map_err(|error| Error::Line {
                path: path.to_owned(),
                line: events.len() + 1,
                error,
            })?);
            text.clear();
        }
        Ok(Self { events })
    }

    /// Returns the operations in order of invocation.
    pub fn operations(&self) -> Vec<Operation> {
        let mut operations: Vec<Operation> = Vec::new();
        let mut places = BTreeMap::new();
        for (line, event) in self.events.iter().enumerate() {
            match event {
                Event::Invoke {
                    at_us,
                    invoke,
                    process,
                    node,
                    key,
                    call,
                } => {
                    places.insert(*invoke, operations.len());
                    operations.push(Operation {
                        id: *invoke,
                        process: *process,
                        node: *node,
                        key: key.clone(),
                        call: *call,
                        began: line,
                        ended: None,
                        began_us: *at_us,
                        ended_us: None,
                    });
                }
                Event::End { at_us, op, end } => {
                    if let Some(operation) = places.get(op).and_then(|place| operations.get_mut(*place)) {
                        operation.ended = Some((line, end.clone()));
                        operation.ended_us = Some(*at_us);
                    }
                }
                Event::Fault { .. } | Event::Fork { .. } => {}
            }
        }
        operations
    }

    /// Returns the operations, split at each emergency failover.
    pub fn eras(&self) -> Vec<Era> {
        let forks = self.events.iter().enumerate().filter_map(|(line, event)| match event {
            Event::Fork { last_kept, .. } => Some((line, *last_kept)),
            Event::Invoke { .. } | Event::End { .. } | Event::Fault { .. } => None,
        });
        let mut rest = self.operations();
        let era = |(line, last_kept)| {
            let count = rest.partition_point(|operation| operation.began < line);
            let operations = rest.drain(..count).collect();
            Era { operations, last_kept }
        };
        forks.chain([(usize::MAX, u64::MAX)]).map(era).collect()
    }
}

/// Records a history while it happens.
#[derive(Debug)]
pub struct Recorder {
    start: Instant,
    path: PathBuf,
    values: AtomicU64,
    inner: Mutex<Inner>,
}

#[derive(Debug)]
struct Inner {
    file: File,
    history: History,
    next: u64,
    /// The number of operations that have ended.
    ended: u64,
    /// The first write error.
    failed: Option<std::io::Error>,
}

impl Recorder {
    /// Starts a history in a new file at `path`.
    ///
    /// # Errors
    /// The file cannot be created.
    pub fn create(path: &Path) -> Result<Self> {
        let file = File::create(path).map_err(|error| Error::File {
            path: path.to_owned(),
            error,
        })?;
        let inner = Inner {
            file,
            history: History::default(),
            next: 0,
            ended: 0,
            failed: None,
        };
        Ok(Self {
            start: Instant::now(),
            path: path.to_owned(),
            values: AtomicU64::new(INITIAL + 1),
            inner: Mutex::new(inner),
        })
    }

    /// Records that an operation is about to be sent. Returns its number.
    pub fn invoke(&self, process: u32, node: u64, key: &str, call: Call) -> u64 {
        let mut inner = self.inner.lock();
        let invoke = inner.next;
        inner.next += 1;
        let event = Event::Invoke {
            at_us: self.now_us(),
            invoke,
            process,
            node,
            key: key.to_owned(),
            call,
        };
        inner.push(event);
        invoke
    }

    /// Records the end of an operation.
    pub fn end(&self, op: u64, end: End) {
        let mut inner = self.inner.lock();
        inner.ended += 1;
        let event = Event::End {
            at_us: self.now_us(),
            op,
            end,
        };
        inner.push(event);
    }

    /// Returns true if no operation is in flight.
    pub fn is_idle(&self) -> bool {
        let inner = self.inner.lock();
        inner.ended == inner.next
    }

    /// Records an action of the nemesis.
    pub fn record_fault(&self, fault: String) {
        let mut inner = self.inner.lock();
        let event = Event::Fault {
            at_us: self.now_us(),
            fault,
        };
        inner.push(event);
    }

    /// Records that the revisions after `last_kept` are cut off.
    pub fn record_fork(&self, last_kept: u64) {
        let mut inner = self.inner.lock();
        let at_us = self.now_us();
        inner.push(Event::Fork { at_us, last_kept });
    }

    /// Returns a value that has never been written.
    pub fn next_value(&self) -> u64 {
        self.values.fetch_add(1, Ordering::Relaxed)
    }

    /// Returns the history so far.
    ///
    /// # Errors
    /// A line could not be written to disk.
    pub fn history(&self) -> Result<History> {
        let mut inner = self.inner.lock();
        match inner.failed.take() {
            Some(error) => Err(Error::File {
                path: self.path.clone(),
                error,
            }),
            None => Ok(inner.history.clone()),
        }
    }

    /// Returns the microseconds since the history began. Events read it under the lock, so times increase with lines.
    pub fn now_us(&self) -> u64 {
        u64::try_from(self.start.elapsed().as_micros()).unwrap_or(u64::MAX)
    }
}

impl Inner {
    fn push(&mut self, event: Event) {
        let written = serde_json::to_vec(&event)
            .map_err(std::io::Error::from)
            .and_then(|mut line| {
                line.push(b'\n');
                self.file.write_all(&line)
            });
        if let Err(error) = written {
            self.failed.get_or_insert(error);
        }
        self.history.events.push(event);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn history_round_trips_through_its_file() {
        let path = std::env::temp_dir().join(format!("meshkit-history-{}.jsonl", std::process::id()));
        let recorder = Recorder::create(&path).unwrap();
        let read = recorder.invoke(1, 2, "r-0", Call::Read);
        let cas = recorder.invoke(2, 3, "r-0", Call::Cas { from: 0, to: 7 });
        recorder.record_fault("kill leader 2".into());
        recorder.end(
            read,
            End::Ok {
                value: Some(0),
                changed: 4,
                shown: Some(9),
                attempts: 1,
            },
        );
        recorder.end(
            cas,
            End::Info {
                code: "unavailable".into(),
                detail: "broke off".into(),
            },
        );
        recorder.record_fork(4);
        let pending = recorder.invoke(1, 2, "r-0", Call::Write { to: 8 });
        let history = recorder.history().unwrap();
        assert_eq!(History::read(&path).unwrap(), history);
        let operations = history.operations();
        assert_eq!(operations.len(), 3);
        assert!(operations[0].is_ok());
        assert_eq!(operations[1].code(), Some("unavailable"));
        assert_eq!((operations[2].id, &operations[2].ended), (pending, &None));
        assert_eq!(history.eras().len(), 2);

        // A truncated last line is ignored, and an invalid line is reported with its number.
        let whole = std::fs::read_to_string(&path).unwrap();
        std::fs::write(&path, &whole[..whole.len() - 5]).unwrap();
        assert_eq!(History::read(&path).unwrap().events.len(), history.events.len() - 1);
        std::fs::write(&path, format!("{whole}nonsense\n")).unwrap();
        assert!(History::read(&path).unwrap_err().to_string().contains(":8:"));
        std::fs::remove_file(&path).unwrap();
    }
}
