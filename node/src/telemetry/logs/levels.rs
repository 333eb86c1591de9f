//! The active log filter, with temporary overrides.

use std::io::{self, IsTerminal};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

use api_server::ports;
use tokio::task::AbortHandle;
use tracing_subscriber::filter::{LevelFilter, Targets, filter_fn};
use tracing_subscriber::fmt::writer::MakeWriterExt as _;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{Layer, Registry, fmt, reload};

use super::ring::Ring;
use crate::config::log_filter::Filter;
use crate::config::sections::{Log, LogFormat, LogLevel};
use crate::telemetry::traces::Traces;

/// Size of the in-memory log buffer.
const RING_BYTES: usize = 1 << 20;

/// Changes the log filter at runtime. Clones share their state.
#[derive(Clone, Debug)]
pub struct Levels {
    handle: reload::Handle<Targets, Registry>,
    state: Arc<Mutex<State>>,
    recent_lines: Ring,
    /// True if spans are created for traces.
    traced: bool,
}

#[derive(Debug)]
struct State {
    configured: Log,
    /// The temporary filter that overrides the configured one.
    temporary: Option<TemporaryFilter>,
    /// The sequence number of the latest temporary filter.
    number: u64,
}

#[derive(Debug)]
struct TemporaryFilter {
    number: u64,
    filter: String,
    until: SystemTime,
    expiry_task: AbortHandle,
}

impl Levels {
    /// Applies the level and filter of `log`, immediately or when the temporary filter expires. The format does not
    /// change.
    pub fn reload(&self, log: &Log) -> Result<(), String> {
        let mut state = self.state();
        let targets = configured_targets(log, self.traced)?;
        if state.temporary.is_none() {
            self.handle.reload(targets).map_err(|error| error.to_string())?;
        }
        state.configured = log.clone();
        Ok(())
    }

    /// Sets a temporary filter for the given duration, or removes it if `change` is `None`. Returns the active filter.
    /// Must be called inside the runtime.
    ///
    /// # Errors
    /// The filter is invalid. Nothing changes in that case.
    pub fn set(&self, change: Option<(&str, Duration)>) -> Result<ports::LogLevel, String> {
        let mut state = self.state();
        let Some((filter, duration)) = change else {
            self.restore_configured(&mut state)?;
            return Ok(ports::LogLevel {
                filter: configured_filter(&state.configured),
                until: None,
            });
        };
        let targets = targets(
            &Filter::parse(filter)?,
            level_filter(state.configured.level),
            self.traced,
        );
        self.handle.reload(targets).map_err(|error| error.to_string())?;
        state.number += 1;
        let number = state.number;
        let levels = self.clone();
        let end = tokio::spawn(async move {
            tokio::time::sleep(duration).await;
            levels.expire_filter(number);
        });
        let temporary = TemporaryFilter {
            number,
            filter: filter.to_owned(),
            until: SystemTime::now() + duration,
            expiry_task: end.abort_handle(),
        };
        let active = ports::LogLevel {
            filter: temporary.filter.clone(),
            until: Some((configured_filter(&state.configured), temporary.until)),
        };
        if let Some(previous) = state.temporary.replace(temporary) {
            previous.expiry_task.abort();
        }
        Ok(active)
    }

    /// Returns the active filter, and its expiry if it is temporary.
    pub fn active_filter(&self) -> (String, Option<SystemTime>) {
        let state = self.state();
        match &state.temporary {
            Some(temporary) => (temporary.filter.clone(), Some(temporary.until)),
            None => (configured_filter(&state.configured), None),
        }
    }

    /// Returns the most recent lines, and true if older ones were dropped.
    pub fn lines(&self) -> (String, bool) {
        self.recent_lines.lines()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Ends the temporary filter `number`, unless another has replaced it.
    fn expire_filter(&self, number: u64) {
        let mut state = self.state();
        if state
            .temporary
            .as_ref()
            .is_none_or(|temporary| temporary.number != number)
        {
            return;
        }
        let restored = self.restore_configured(&mut state);
        drop(state);
        match restored {
            Ok(()) => tracing::info!(target: "meshkit::audit", "configured log level restored"),
            Err(why) => tracing::error!(%why, "cannot restore the configured log level"),
        }
    }

    fn restore_configured(&self, state: &mut State) -> Result<(), String> {
        let targets = configured_targets(&state.configured, self.traced)?;
        self.handle.reload(targets).map_err(|error| error.to_string())?;
        if let Some(previous) = state.temporary.take() {
            previous.expiry_task.abort();
        }
        Ok(())
    }
}

/// Starts logging for the whole process, and trace collection if `traces` is given. Call this once.
///
/// # Errors
/// Logging was already started, or the filter is invalid.
pub fn start(log: &Log, traces: Option<&Traces>) -> Result<Levels, String> {
    let traced = traces.is_some();
    let (filter, handle) = reload::Layer::new(configured_targets(log, traced)?);
    let ring = Ring::new(RING_BYTES);
    let writer = ring.clone().and(super::stderr::queue());
    let lines = match log.format {
        LogFormat::Text => fmt::layer()
            .with_writer(writer)
            .with_ansi(io::stderr().is_terminal())
            .boxed(),
        LogFormat::Json => fmt::layer()
            .json()
            .flatten_event(true)
            .with_current_span(true)
            .with_span_list(false)
            .with_writer(writer)
            .boxed(),
    };
    tracing_subscriber::registry()
        .with(filter)
        .with(lines.with_filter(filter_fn(|metadata| metadata.target() != raft::traces::TARGET)))
        .with(traces.map(Traces::layer))
        .try_init()
        .map_err(|error| error.to_string())?;
    let state = State {
        configured: log.clone(),
        temporary: None,
        number: 0,
    };
    Ok(Levels {
        handle,
        state: Arc::new(Mutex::new(state)),
        recent_lines: ring,
        traced,
    })
}

fn level_filter(level: LogLevel) -> LevelFilter {
    match level {
        LogLevel::Error => LevelFilter::ERROR,
        LogLevel::Warn => LevelFilter::WARN,
        LogLevel::Info => LevelFilter::INFO,
        LogLevel::Debug => LevelFilter::DEBUG,
        LogLevel::Trace => LevelFilter::TRACE,
    }
}

fn configured_targets(log: &Log, traced: bool) -> Result<Targets, String> {
    Ok(targets(&Filter::parse(&log.filter)?, level_filter(log.level), traced))
}

/// Returns the enabled targets. Trace spans do not depend on the log level, and are disabled if there is no collector.
fn targets(filter: &Filter, level: LevelFilter, traced: bool) -> Targets {
    let traces = if traced { LevelFilter::ERROR } else { LevelFilter::OFF };
    filter.targets(level).with_target(raft::traces::TARGET, traces)
}

/// Formats the configured level and overrides as one filter.
fn configured_filter(log: &Log) -> String {
    let level = level_filter(log.level).to_string();
    match Filter::parse(&log.filter) {
        Ok(filter) if filter.has_default_level() => log.filter.clone(),
        Ok(_) | Err(_) if log.filter.is_empty() => level,
        Ok(_) | Err(_) => format!("{level},{}", log.filter),
    }
}
