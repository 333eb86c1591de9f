//! The cost of `mesh agent --per-key --sqlite` beside Litestream alone, and the writes that a crash loses.

mod alone;
mod crashes;
mod memory;
mod requests;
mod server;
mod site;
mod wakes;

use std::{collections::BTreeSet, process::Command};

use harness::{Mesh, S3Server};

use self::{
    server::Server,
    site::{Setup, Site},
};
use super::Options;
use crate::{Error, Result, report::Report, table::median};

/// The limits hold for a database of this size. Larger ones are only measured.
const LIMITED_MB: u16 = 1;

pub(super) fn measure(mesh: &Mesh, options: &Options, report: &mut Report) -> Result<()> {
    let server = Server::find()?;
    report.note(
        "version of Litestream",
        output_of(Command::new("litestream").arg("version"))?,
    );
    report.note("version of SeaweedFS", seaweedfs_version()?);
    report.note("versions of the server's Python and SQLite", server.versions()?);

    let store = S3Server::start()?;
    for size_mb in BTreeSet::from_iter(options.database_mb.iter().copied()) {
        let setup = Setup::create(mesh, &store, &server, size_mb)?;
        let mut rows = Rows { report, size_mb };

        let site = Site::create(&setup, "requests")?;
        let agent = site.start_agent("")?;
        memory::measure(&site, &agent, "after a wake", &mut rows)?;
        requests::measure(&setup, &agent, options.rounds, &mut rows)?;
        memory::measure(&site, &agent, "after the load", &mut rows)?;
        crashes::measure(&site, agent, options.rounds, &mut rows)?;

        wakes::measure(&setup, options.rounds, &mut rows)?;
    }
    Ok(())
}

/// The report's rows for one size of the database.
struct Rows<'a> {
    report: &'a mut Report,
    size_mb: u16,
}

impl Rows<'_> {
    fn title(&self, figure: &str) -> String {
        format!("{} MB: {figure}", self.size_mb)
    }

    fn note(&mut self, figure: &str, measured: &str) {
        self.report.note(&self.title(figure), measured);
    }

    /// Applies the limit only at [`LIMITED_MB`].
    fn check(&mut self, figure: &str, measured: &str, limit: &str, holds: bool) {
        if self.size_mb == LIMITED_MB {
            self.report.check(&self.title(figure), measured, limit, holds);
        } else {
            self.note(figure, measured);
        }
    }
}

/// One figure over all rounds.
struct Spread {
    median: f64,
    least: f64,
    most: f64,
}

impl Spread {
    fn of<T>(rounds: &[T], figure: impl Fn(&T) -> f64) -> Self {
        let values = Vec::from_iter(rounds.iter().map(figure));
        let median = median(values.iter().copied()).unwrap_or(f64::NAN);
        Self {
            median,
            least: values.iter().copied().fold(median, f64::min),
            most: values.iter().copied().fold(median, f64::max),
        }
    }

    /// Returns a text such as `9.1 × (rounds: 8.2–9.9)`.
    fn text(&self, decimals: usize, unit: &str) -> String {
        let Self { median, least, most } = self;
        format!("{median:.decimals$} {unit} (rounds: {least:.decimals$}–{most:.decimals$})")
    }
}

/// `weed version` begins with a line such as `version 30GB 4.18 COMMIT linux amd64`.
fn seaweedfs_version() -> Result<String> {
    let output = output_of(Command::new("weed").arg("version"))?;
    Ok(output.split_whitespace().nth(2).unwrap_or("unknown").to_owned())
}

/// Gives a program the S3 server's credentials, and none of the user's own settings for AWS or Litestream.
fn set_credentials(command: &mut Command) {
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("AWS_") || text.starts_with("LITESTREAM_") {
            command.env_remove(&name);
        }
    }

    command.envs(S3Server::CREDENTIALS);
    command.env("AWS_CONFIG_FILE", "/dev/null");
    command.env("AWS_SHARED_CREDENTIALS_FILE", "/dev/null");
}

/// Runs a program that must succeed, and returns its standard output.
fn output_of(command: &mut Command) -> Result<String> {
    let program = command.get_program().display().to_string();
    let output = command.output().map_err(|error| {
        Error::Invalid(format!(
            "cannot run {program}: {error}; see `meshkit-bench agent --help`"
        ))
    })?;

    if !output.status.success() {
        let why = String::from_utf8_lossy(&output.stderr);
        return Err(Error::Invalid(format!("{program} has failed: {}", why.trim())));
    }
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
