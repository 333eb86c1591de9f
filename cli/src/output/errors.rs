//! Prints failures and usage errors.

use std::{ffi::OsString, io::ErrorKind};

use api_client::{Error, context::Environment};
use tonic::Code;

use crate::{
    failure::Failure,
    output::{self, style},
    streams::Streams,
};

/// Prints the failure to standard error, as text or, if `json`, as a problem document. Returns the exit code.
pub fn report(streams: &mut Streams, failure: &Failure, json: bool) -> u8 {
    drop(streams.flush());
    match failure {
        Failure::ReaderEnded => {}
        Failure::Output(error) if error.kind() == ErrorKind::BrokenPipe => {}
        Failure::Output(error) => {
            let error = Error::local("internal", Code::Internal, format!("cannot write output: {error}"), "");
            print_error(streams, &error, json);
        }
        Failure::Problem(error) => print_error(streams, error, json),
    }
    failure.exit_code()
}

fn print_error(streams: &mut Streams, error: &Error, json: bool) {
    if json {
        streams.eprint(&output::json::problem(error.problem()));
        return;
    }
    let colour = streams.err_colour;
    let clean = output::sanitize;
    let mut text = format!(
        "{} {}",
        style::paint(colour, style::RED, "error:"),
        clean(error.detail())
    );
    text.push_str(&format!("\n  code: {}", clean(error.code())));
    if !error.problem().request_id.is_empty() {
        text.push_str(&format!("\n  request: {}", clean(&error.problem().request_id)));
    }
    if !error.problem().current_etag.is_empty() {
        text.push_str(&format!("\n  current etag: {}", clean(&error.problem().current_etag)));
    }
    if !error.hint().is_empty() {
        text.push_str(&format!(
            "\n{} {}",
            style::paint(colour, style::CYAN, "hint:"),
            clean(error.hint())
        ));
    }
    streams.eprint(&text);
}

/// Help and version go to standard output with exit 0, usage errors to standard error with exit 2.
pub fn report_usage(streams: &mut Streams, error: &clap::Error, json: bool) -> u8 {
    use std::io::Write as _;
    let rendered = error.render();
    let to_stdout = !error.use_stderr();
    let colour = if to_stdout { streams.colour } else { streams.err_colour };
    let plain = rendered.to_string();
    // The message echoes the arguments, which may contain control characters.
    let text = if plain
        .chars()
        .any(|character| character != '\n' && output::is_unsafe(character))
    {
        plain
            .split_inclusive('\n')
            .map(|line| match line.strip_suffix('\n') {
                Some(line) => format!("{}\n", output::sanitize(line)),
                None => output::sanitize(line).into_owned(),
            })
            .collect()
    } else if colour {
        rendered.ansi().to_string()
    } else {
        plain
    };
    if to_stdout {
        let written = write!(streams.out, "{text}").and_then(|()| streams.flush());
        return written.map_or_else(|error| Failure::Output(error).exit_code(), |()| 0);
    }
    if json {
        // Join the lines before the first blank one.
        let lines: Vec<&str> = text
            .lines()
            .map(str::trim)
            .take_while(|line| !line.is_empty())
            .collect();
        let detail = lines.join(" ");
        let detail = detail.strip_prefix("error: ").unwrap_or(&detail);
        print_error(streams, &Error::invalid(detail, "see `mesh --help`"), true);
    } else {
        drop(write!(streams.err, "{text}"));
    }
    2
}

/// Returns true if the command line requests JSON. Works on arguments that may not parse.
pub fn wants_json(arguments: &[OsString], environment: &Environment) -> bool {
    let is_json = |value: &str| value.eq_ignore_ascii_case("json") || value.eq_ignore_ascii_case("jsonl");
    let mut wanted = environment.get("MESH_OUTPUT").is_some_and(is_json);
    let mut arguments = arguments.iter().filter_map(|argument| argument.to_str());
    while let Some(argument) = arguments.next() {
        let value = match argument {
            "--" => return wanted,
            "--json" => Some("json"),
            "--table" => Some("table"),
            "-o" | "--output" => arguments.next(),
            _ => argument
                .strip_prefix("--output=")
                .or_else(|| argument.strip_prefix("-o").filter(|_| !argument.starts_with("--"))),
        };
        if let Some(value) = value {
            wanted = is_json(value.trim_start_matches('='));
        }
    }
    wanted
}
