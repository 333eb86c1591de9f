//! Checks every `mesh` and `meshkit-node` command in the documents and in the programs' hints against the real parsers.
#![cfg(feature = "rocksdb")]
#![allow(clippy::unwrap_used, reason = "tests")]

mod scan;

use std::path::Path;

use clap::{
    Command, CommandFactory as _,
    error::{ContextKind, ErrorKind},
};

use self::scan::{Mention, Mentions};

/// Flags of other programs that a document names on their own.
const FOREIGN_FLAGS: &[(&str, &[&str])] = &[
    ("CONTRIBUTING.md", &["release", "workspace"]),
    ("deploy/helm/meshkit/README.md", &["reset-then-reuse-values", "set"]),
    (
        "docs/operating/install.md",
        &["build-arg", "locked", "profile", "programs"],
    ),
    (
        "docs/services/python.md",
        &["graceful-timeout", "lifespan", "max-requests", "preload"],
    ),
    ("docs/operating/hosts.md", &["no-block"]),
    ("docs/reference/agent-rules.md", &["cap-add"]),
];
/// Documents about other programs of the workspace. Their commands are checked, but not their single flags.
const OTHER_PROGRAMS: &[&str] = &[
    "docs/internals/live-faults",
    "docs/internals/simulation",
    "docs/reference/performance",
    "samples/",
    "jepsen-style-tests/",
];

/// Texts that only look like commands: a tutorial's example, and a template string.
const NO_COMMANDS: &[(&str, &str)] = &[
    ("docs/internals/adding-a-command.md", "mesh peers retire"),
    ("console/src/pages/shards.tsx", "mesh epoch"),
];
/// Any page may name a flag that this many commands have.
const COMMON_FLAG_COMMANDS: usize = 3;

/// The parsers of both programs.
struct Parsers {
    real: [Command; 2],
    /// They accept any value, so that a placeholder does not hide the arguments after it.
    lenient: [Command; 2],
}

impl Parsers {
    fn new() -> Self {
        let real = [meshkit_cli::command(), meshkit_node::args::Args::command()];
        let lenient = real.clone().map(accept_any_value);
        let build = |mut command: Command| {
            command.build();
            command
        };
        Self {
            real: real.map(build),
            lenient: lenient.map(build),
        }
    }

    fn complaints(&mut self, path: &str, text: &str) -> (usize, Vec<String>) {
        let subcommands: Vec<&str> = self.real[0].get_subcommands().map(Command::get_name).collect();
        let mentions = match path.ends_with(".md") {
            true => Mentions::in_markdown(text),
            false => Mentions::in_source(text, &subcommands),
        };
        let mut complaints = Vec::new();
        for mention in &mentions.commands {
            let command = mention.words.join(" ");
            let is_exempt = NO_COMMANDS
                .iter()
                .any(|(file, text)| *file == path && command.starts_with(text));
            let error = self.parse(mention).err().filter(|_| !is_exempt);
            complaints.extend(error.map(|error| format!("{path}: `{command}`: {error}")));
        }
        let is_foreign = |flag: &str| {
            OTHER_PROGRAMS.iter().any(|prefix| path.starts_with(prefix))
                || FOREIGN_FLAGS
                    .iter()
                    .any(|(page, flags)| *page == path && flags.contains(&flag))
        };
        for flag in &mentions.flags {
            if !is_foreign(flag) && !self.has_flag(&mentions.commands, flag) {
                complaints.push(format!("{path}: no command on this page has `--{flag}`"));
            }
        }
        (mentions.commands.len(), complaints)
    }

    fn parse(&mut self, Mention { words, is_complete }: &Mention) -> Result<(), String> {
        let program = usize::from(words[0] != "mesh");
        let is_complete = *is_complete && !words.iter().any(|word| word == "…");
        // The real parser would read standard input for `-`.
        let words = words.iter().map(|word| if word == "-" { "FILE" } else { word });
        let words: Vec<&str> = words.collect();
        for parser in [&mut self.lenient[program], &mut self.real[program]] {
            let Err(error) = parser.try_get_matches_from_mut(&words) else {
                continue;
            };
            let culprit = |kind| error.get(kind).map(ToString::to_string).unwrap_or_default();
            let is_allowed = match error.kind() {
                ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => true,
                ErrorKind::MissingRequiredArgument
                | ErrorKind::MissingSubcommand
                | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => !is_complete,
                ErrorKind::InvalidValue | ErrorKind::ValueValidation => match culprit(ContextKind::InvalidValue) {
                    value if value.is_empty() => !is_complete,
                    value => is_placeholder(&value),
                },
                ErrorKind::InvalidSubcommand => is_placeholder(&culprit(ContextKind::InvalidSubcommand)),
                ErrorKind::UnknownArgument => culprit(ContextKind::InvalidArg).starts_with(['…', '{', '[']),
                _ => false,
            };
            if !is_allowed {
                return Err(error.to_string().lines().take(2).collect::<Vec<_>>().join(" "));
            }
        }
        Ok(())
    }

    /// Returns true if the flag is common, or a command of the page has it. A page without commands may name any flag.
    fn has_flag(&self, commands: &[Mention], flag: &str) -> bool {
        // The bare name of a program would allow every flag.
        let commands: Vec<&Mention> = commands.iter().filter(|mention| mention.words.len() > 1).collect();
        let mut named = commands.iter().map(|Mention { words, .. }| {
            let (program, verbs) = (&self.real[usize::from(words[0] != "mesh")], words[1..].iter());
            verbs.fold(program, |command, word| {
                command.find_subcommand(word).unwrap_or(command)
            })
        });
        let needed = if commands.is_empty() { 1 } else { COMMON_FLAG_COMMANDS };
        let total: usize = self.real.iter().map(|program| commands_with(program, flag)).sum();
        total >= needed || named.any(|command| commands_with(command, flag) > 0)
    }
}

/// Counts the commands that have a flag, among a command and those below it.
fn commands_with(command: &Command, flag: &str) -> usize {
    let own = command
        .get_arguments()
        .filter(|argument| argument.get_long() == Some(flag));
    let below = command.get_subcommands().map(|command| commands_with(command, flag));
    own.count() + below.sum::<usize>()
}

fn accept_any_value(command: Command) -> Command {
    let relax = |argument: clap::Arg| match argument.get_action().takes_values() {
        true => argument.value_parser(clap::value_parser!(String)),
        false => argument,
    };
    command.mut_args(relax).mut_subcommands(accept_any_value)
}

/// Returns true for `ID`, `$NODE`, `{id}`, `<peer>`, `on|off` and the like.
fn is_placeholder(value: &str) -> bool {
    value.contains(['$', '{', '<', '…', '|']) || value.starts_with(|first: char| first.is_ascii_uppercase())
}

/// Returns the paths from the root of all documents, and of the source files that are no tests.
fn files(root: &Path, folder: &Path) -> Vec<String> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_name().unwrap().to_string_lossy();
        let is_installed = name.starts_with('.') || path.join("pyvenv.cfg").exists();
        if is_installed || ["target", "node_modules", "dist", "tests", "tests.rs"].contains(&&*name) {
            continue;
        }
        let extension = path.extension().unwrap_or_default().to_string_lossy();
        if path.is_dir() {
            found.extend(files(root, &path));
        } else if ["md", "rs", "py", "ts", "tsx", "proto", "yml", "yaml", "toml"].contains(&&*extension) {
            found.push(path.strip_prefix(root).unwrap().to_string_lossy().into_owned());
        }
    }
    found
}

#[test]
fn commands_in_documents_and_hints_are_accepted_by_the_parsers() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    let (mut parsers, mut checked, mut complaints) = (Parsers::new(), 0, Vec::new());
    for path in files(root, root) {
        let (commands, found) = parsers.complaints(&path, &std::fs::read_to_string(root.join(&path)).unwrap());
        checked += commands;
        complaints.extend(found);
    }
    assert!(checked > 1_000, "only {checked} commands were found");
    assert!(complaints.is_empty(), "of {checked}:\n{}\n", complaints.join("\n"));
}

#[test]
fn planted_mistakes_in_commands_are_found() {
    let mut parsers = Parsers::new();
    for (path, template, right, wrong) in [
        ("a.md", "Run `mesh status` with `--@`.", "endpoints", "endpoint"),
        ("a.md", "Run `mesh peers\n@ ID`.", "drain", "empty"),
        ("a.md", "`mesh members remove N --@`", "force", "forced"),
        (
            "a.md",
            "`mesh clusters promote b --emergency --fencing @`",
            "manual",
            "none",
        ),
        ("a.md", "```console\n$ mesh shards move a/1 @ # now\n```", "--to p1", ""),
        ("a.md", "```sh\nX=$(mesh peers @ -o name | head -1)\n```", "list", "all"),
        (
            "a.md",
            "```sh\nsudo -u mesh bin/meshkit-node init \\\n --@ f\n```",
            "config",
            "file",
        ),
        ("a.rs", "hint(\"see `mesh operations \\\n   @ {id}`\")", "get", "show"),
        (
            "a.rs",
            "format!(\"mesh clusters promote {id} --@\")",
            "emergency",
            "urgent",
        ),
    ] {
        let mut count = |word| parsers.complaints(path, &template.replace('@', word)).1.len();
        assert_eq!((count(right), count(wrong)), (0, 1), "{template}");
    }
}
