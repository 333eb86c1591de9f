//! Renders configuration errors with file, line and caret.

use std::fmt;
use std::path::PathBuf;

use miette::{Diagnostic, GraphicalReportHandler, GraphicalTheme, LabeledSpan, NamedSource, SourceCode};

use super::document::{Location, Problem};

/// Maximum number of errors that are shown. Locating one takes a pass over the file.
const SHOWN_MAX: usize = 50;

/// An invalid configuration, with all its errors.
#[derive(Debug)]
pub struct Invalid {
    /// The file that was read.
    pub file: PathBuf,
    /// The file's text, or empty if it could not be read.
    pub text: String,
    /// The errors, in the order found. Never empty.
    pub problems: Vec<Problem>,
}

impl Invalid {
    /// Returns the problems on one line, for the log.
    pub fn one_line(&self) -> String {
        let describe = |problem: &Problem| {
            let place = match &problem.place {
                Location::File(range) => {
                    let line = self
                        .text
                        .bytes()
                        .take(range.start)
                        .filter(|byte| *byte == b'\n')
                        .count()
                        + 1;
                    format!("{}:{line}", self.file.display())
                }
                Location::Env(variable) => format!("environment variable {variable}"),
                Location::Unknown => self.file.display().to_string(),
            };
            let help = problem.help.as_ref().map(|help| format!(" ({help})"));
            format!("{place}: {}{}", problem.message, help.unwrap_or_default())
        };
        Vec::from_iter(self.problems.iter().take(SHOWN_MAX).map(describe).chain(self.omitted())).join("; ")
    }

    fn omitted(&self) -> Option<String> {
        let count = self.problems.len();
        (count > SHOWN_MAX).then(|| format!("these are the first {SHOWN_MAX} of {count} errors"))
    }
}

impl std::error::Error for Invalid {}

impl fmt::Display for Invalid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let handler = GraphicalReportHandler::new_themed(GraphicalTheme::none())
            .with_width(120)
            .with_context_lines(1)
            .without_syntax_highlighting();
        for problem in self.problems.iter().take(SHOWN_MAX) {
            let shown = ProblemReport {
                problem,
                source: NamedSource::new(self.file.to_string_lossy(), self.text.clone()),
            };
            handler.render_report(f, &shown)?;
        }
        self.omitted().map_or(Ok(()), |note| writeln!(f, "{note}"))
    }
}

/// Adapts one error to `miette`.
#[derive(Debug)]
struct ProblemReport<'p> {
    problem: &'p Problem,
    source: NamedSource<String>,
}

impl std::error::Error for ProblemReport<'_> {}

impl fmt::Display for ProblemReport<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.problem.place {
            Location::File(_) => f.write_str(&self.problem.message),
            Location::Env(variable) => write!(f, "environment variable {variable}: {}", self.problem.message),
            Location::Unknown => write!(f, "{}: {}", self.source.name(), self.problem.message),
        }
    }
}

impl Diagnostic for ProblemReport<'_> {
    fn help<'a>(&'a self) -> Option<Box<dyn fmt::Display + 'a>> {
        self.problem
            .help
            .as_ref()
            .map(|help| Box::new(help) as Box<dyn fmt::Display>)
    }

    fn source_code(&self) -> Option<&dyn SourceCode> {
        match self.problem.place {
            Location::File(_) => Some(&self.source),
            Location::Env(_) | Location::Unknown => None,
        }
    }

    fn labels(&self) -> Option<Box<dyn Iterator<Item = LabeledSpan> + '_>> {
        match &self.problem.place {
            Location::File(range) => {
                // The span must stay inside the text, even for an error at the end of the file.
                let start = range.start.min(self.source.inner().len());
                let length = range.len().max(1).min(self.source.inner().len() - start);
                Some(Box::new(std::iter::once(LabeledSpan::new(
                    Some("here".to_owned()),
                    start,
                    length,
                ))))
            }
            Location::Env(_) | Location::Unknown => None,
        }
    }
}
