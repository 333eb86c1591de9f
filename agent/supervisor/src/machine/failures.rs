//! Describes the runs that have gone wrong, and remembers them, so that each further request does not start another.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use statemachine_rules::backoff::Backoff;

/// The first and the longest pause before a process that has failed is started again.
const RESTART_DELAY: Backoff = Backoff::from_secs(1, 16);
/// The time for which a key counts as absent after its command has said so.
const ABSENT_FOR: Duration = Duration::from_secs(2);
/// This pause does not grow, because the store's return must not be followed by a long one.
const NO_STORE_PAUSE: Duration = Duration::from_secs(1);
/// The time for which a failure shows in the status, and lengthens the pause after the next one.
const KEPT_FOR: Duration = Duration::from_secs(60);
const SUBJECTS_MAX: usize = 10_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FailureKind {
    /// The command has said that its key does not exist.
    Absent,
    /// The store of the keys' folders has failed.
    NoStore,
    /// The process answers nothing, so it is unlikely to react to a signal.
    Hung,
    Other,
}

/// The reason why a run could not go on.
#[derive(Debug, Clone)]
pub(crate) struct Failure {
    pub kind: FailureKind,
    /// A sentence about the process, such as "it exited with code 3".
    pub why: String,
    pub exit_code: Option<u8>,
    pub last_lines: Vec<String>,
    /// The number of failures in a row, this one included.
    pub series: u32,
}

impl Failure {
    pub fn new(kind: FailureKind, why: impl Into<String>) -> Self {
        Self {
            kind,
            why: why.into(),
            exit_code: None,
            last_lines: Vec::new(),
            series: 1,
        }
    }

    /// Returns the time until the next run. A request that waits should not suffer for a single crash.
    pub(super) fn pause(&self, is_kept: bool) -> Duration {
        match self.kind {
            FailureKind::Absent => ABSENT_FOR,
            FailureKind::NoStore => NO_STORE_PAUSE,
            FailureKind::Hung | FailureKind::Other => {
                let without_pause = if is_kept { 0 } else { 1 };
                let doublings = self.series.checked_sub(1 + without_pause);
                doublings.map_or(Duration::ZERO, |doublings| RESTART_DELAY.delay(doublings))
            }
        }
    }
}

/// The reason why a process may have ended before it had saved.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Unsaved {
    /// It had not exited this long after its stop signal, which is the limit that the text names.
    Overdue(&'static str, Duration),
    /// It exited with this code after its stop signal.
    ExitCode(u8),
    /// It had not exited yet when another peer could own its keys.
    Interrupted,
    /// Another peer could own its keys before it had got a stop signal.
    Unwarned,
    /// Its folder's last changes are not stored. The text is a whole sentence.
    Unstored(String),
}

impl Unsaved {
    /// Returns a sentence about `process`, such as "the service".
    pub fn describe(&self, process: &str) -> String {
        match self {
            Self::Overdue(limit, time) => {
                format!(
                    "{process} was killed, because it had not exited within {limit} ({time:?}) after its stop signal"
                )
            }
            Self::ExitCode(code) => {
                format!("{process} exited with code {code} after its stop signal, so its last save may have failed")
            }
            Self::Interrupted => format!(
                "{process} was killed after its stop signal, because it had not exited when its lease or its ownership ended; \
                 a longer lease gives it more time"
            ),
            Self::Unwarned => {
                format!("{process} was killed without SIGTERM, because another peer may own its keys already")
            }
            Self::Unstored(why) => why.clone(),
        }
    }
}

struct Record {
    failure: Arc<Failure>,
    at: Duration,
    retry_at: Duration,
    forgotten_at: Duration,
}

/// The last failure of each subject.
pub(super) struct Failures<S> {
    by_subject: BTreeMap<S, Record>,
    /// A flood of absent keys displaces no real failure, because its records end first.
    by_end: BTreeSet<(Duration, S)>,
}

impl<S> Default for Failures<S> {
    fn default() -> Self {
        Self {
            by_subject: BTreeMap::new(),
            by_end: BTreeSet::new(),
        }
    }
}

impl<S: Ord + Clone> Failures<S> {
    pub fn add(&mut self, now: Duration, subject: S, failure: Arc<Failure>, pause: Duration) {
        self.forget(&subject);
        let kept_for = match failure.kind {
            FailureKind::Absent => ABSENT_FOR,
            FailureKind::NoStore | FailureKind::Hung | FailureKind::Other => KEPT_FOR,
        };
        let record = Record {
            failure,
            at: now,
            retry_at: now + pause,
            forgotten_at: now + kept_for,
        };
        self.by_end.insert((record.forgotten_at, subject.clone()));
        self.by_subject.insert(subject, record);

        while self
            .by_end
            .first()
            .is_some_and(|(end, _)| *end <= now || self.by_end.len() > SUBJECTS_MAX)
            && let Some((_, subject)) = self.by_end.pop_first()
        {
            self.by_subject.remove(&subject);
        }
    }

    pub fn forget(&mut self, subject: &S) {
        if let Some((subject, record)) = self.by_subject.remove_entry(subject) {
            self.by_end.remove(&(record.forgotten_at, subject));
        }
    }

    /// Returns the failure for which a subject must not start now.
    pub fn delaying(&self, now: Duration, subject: &S) -> Option<Arc<Failure>> {
        let record = self.by_subject.get(subject)?;
        (now < record.retry_at).then(|| Arc::clone(&record.failure))
    }

    /// Returns the number of times in a row that a subject's process has failed lately.
    pub fn series_of(&self, now: Duration, subject: &S) -> u32 {
        match self.by_subject.get(subject) {
            Some(record) if now < record.forgotten_at => match record.failure.kind {
                FailureKind::Hung | FailureKind::Other => record.failure.series,
                FailureKind::Absent | FailureKind::NoStore => 0,
            },
            Some(_) | None => 0,
        }
    }

    pub fn recent(&self, now: Duration) -> impl Iterator<Item = (&S, Duration, &Arc<Failure>)> {
        let records = self.by_subject.iter();
        records
            .filter(move |(_, record)| now < record.forgotten_at && record.failure.kind != FailureKind::Absent)
            .map(move |(subject, record)| (subject, now - record.at, &record.failure))
    }
}
