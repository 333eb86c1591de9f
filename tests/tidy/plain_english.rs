//! Refuses wording that makes comments, documents and names hard to read.

use std::collections::BTreeMap;

use super::tree::File;

/// Findings that must stay, one line per file and rule: `PATH RULE COUNT REASON`.
pub const EXCEPTIONS: &str = include_str!("plain_english_exceptions.txt");
const EXCEPTIONS_PATH: &str = "tests/tidy/plain_english_exceptions.txt";
/// Stands for the reason in a suggested exception. It is not accepted as one.
const PLACEHOLDER: &str = "REASON";

const EXTENSIONS: [&str; 9] = ["rs", "proto", "md", "ts", "tsx", "py", "sh", "toml", "yml"];
/// Shell scripts without an extension.
const SCRIPTS: [&str; 2] = ["check", "demo"];
/// A path that contains one of these is generated, belongs to a release, or holds the patterns themselves.
const SKIPPED: [&str; 8] = [
    "/released/0",
    "/generated/",
    "/_generated/",
    "api/python/src/meshkit/v1/",
    "/golden/",
    "console/dist/",
    ".cargo/local.toml",
    "/tidy/plain_english.rs",
];

const VAGUE_ACTORS: [&str; 5] = ["somebody", "nobody", "whoever", "anybody", "everybody"];
const TYPE_KEYWORDS: [&str; 4] = ["struct", "enum", "type", "trait"];
const VAGUE_TYPES: [&str; 13] = [
    "What", "Way", "Seen", "Held", "Asked", "Answer", "Found", "Who", "How", "Why", "Said", "Told", "Heard",
];
const OPENINGS: [&str; 9] = [
    "What", "Who", "Whom", "Whose", "How", "Whether", "Which", "Where", "The same",
];
/// Number of words that a complaint quotes.
const EXCERPT_WORDS: usize = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Rule {
    VagueActor,
    VagueType,
    Opening,
    Member,
}

impl Rule {
    const ALL: [Self; 4] = [Self::VagueActor, Self::VagueType, Self::Opening, Self::Member];

    fn name(self) -> &'static str {
        match self {
            Self::VagueActor => "vague-actor",
            Self::VagueType => "vague-type",
            Self::Opening => "opening",
            Self::Member => "member",
        }
    }

    fn cure(self) -> &'static str {
        match self {
            Self::VagueActor => "name the actor, such as client, follower, leader, operator or peer",
            Self::VagueType => "name the type with a specific noun",
            Self::Opening => "start with what the thing is or does, such as \"Returns ...\"",
            Self::Member => "write node, peer or field, or put a name into a code span",
        }
    }
}

struct Finding {
    line: usize,
    rule: Rule,
    excerpt: String,
}

/// Returns true if the rules apply to the file at this path from the root.
pub fn is_checked(path: &str) -> bool {
    let has_prose = EXTENSIONS.contains(&extension(path)) || SCRIPTS.contains(&path);
    has_prose && !SKIPPED.iter().any(|part| path.contains(part))
}

/// Returns the findings that `exceptions` does not cover, and the exceptions that are invalid or too generous.
pub fn complaints(files: &[File], exceptions: &str) -> Vec<String> {
    let (allowed, mut complaints) = parse_exceptions(exceptions);
    let mut groups: BTreeMap<(&str, Rule), Vec<Finding>> = allowed.keys().map(|key| (*key, Vec::new())).collect();
    for file in files {
        for finding in findings(file) {
            let key = (file.path.as_str(), finding.rule);
            groups.entry(key).or_default().push(finding);
        }
    }
    let mut suggestions = Vec::new();
    for ((path, rule), found) in groups {
        let (name, count) = (rule.name(), found.len());
        let (limit, reason) = allowed.get(&(path, rule)).copied().unwrap_or((0, PLACEHOLDER));
        if count > limit {
            for Finding { line, excerpt, .. } in found {
                complaints.push(format!("{path}:{line}: {name}: \"{excerpt}\": {}", rule.cure()));
            }
            suggestions.push(format!("{path} {name} {count} {reason}"));
        } else if count == 0 {
            complaints.push(format!(
                "{EXCEPTIONS_PATH}: {path} has no {name} finding: remove its line"
            ));
        } else if count < limit {
            complaints.push(format!(
                "{EXCEPTIONS_PATH}: the count of {limit} is too high: write\n{path} {name} {count} {reason}"
            ));
        }
    }
    if !suggestions.is_empty() {
        complaints.push(format!(
            "\nReword the text. Only if it is stored or published, put its line with a reason into {EXCEPTIONS_PATH}:\n{}",
            suggestions.join("\n")
        ));
    }
    complaints
}

/// The allowed count and its reason, by path and rule.
type Exceptions<'a> = BTreeMap<(&'a str, Rule), (usize, &'a str)>;

/// Returns the valid exceptions, and a complaint for each other line.
fn parse_exceptions(text: &str) -> (Exceptions<'_>, Vec<String>) {
    let (mut exceptions, mut complaints) = (Exceptions::new(), Vec::new());
    for (number, line) in (1_usize..).zip(text.lines().map(str::trim)) {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let Some((path, rule, count, reason)) = parse_exception(line) else {
            complaints.push(format!(
                "{EXCEPTIONS_PATH}:{number}: expected a path, a rule, a count above 0 and a reason: {line}"
            ));
            continue;
        };
        if exceptions.insert((path, rule), (count, reason)).is_some() {
            complaints.push(format!(
                "{EXCEPTIONS_PATH}:{number}: path and rule are listed twice: {line}"
            ));
        }
    }
    (exceptions, complaints)
}

fn parse_exception(line: &str) -> Option<(&str, Rule, usize, &str)> {
    let mut fields = line.splitn(4, ' ');
    let (path, name) = (fields.next()?, fields.next()?);
    let rule = Rule::ALL.into_iter().find(|rule| rule.name() == name)?;
    let count: usize = fields.next()?.parse().ok()?;
    let reason = fields.next()?.trim();
    (count > 0 && reason != PLACEHOLDER).then_some((path, rule, count, reason))
}

/// Checks every line for vague words, and every paragraph of prose for its opening.
fn findings(file: &File) -> Vec<Finding> {
    let lines = handwritten_lines(&file.text);
    let mut found = Vec::new();
    let mut add = |line, rule, excerpt| found.push(Finding { line, rule, excerpt });
    for (number, line) in (1_usize..).zip(&lines) {
        if let Some(word) = vague_actor(line) {
            add(number, Rule::VagueActor, word.to_owned());
        }
        if let Some(declaration) = vague_type(line) {
            add(number, Rule::VagueType, declaration);
        }
    }
    for (number, paragraph) in paragraphs(extension(&file.path), &lines) {
        if OPENINGS.iter().any(|opening| starts_with_word(&paragraph, opening)) {
            add(number, Rule::Opening, excerpt(paragraph.split_whitespace()));
        }
        if extension(&file.path) == "md" && says_member(&paragraph) {
            add(number, Rule::Member, excerpt(paragraph.split_whitespace()));
        }
    }
    found
}

fn extension(path: &str) -> &str {
    path.rsplit_once('.').map_or("", |(_, extension)| extension)
}

/// Returns the lines of a text. Blanks out each generated block, from `<!-- NAME: begin -->` to `<!-- NAME: end -->`.
fn handwritten_lines(text: &str) -> Vec<&str> {
    let mut lines: Vec<_> = text.lines().collect();
    let mut begin = None;
    for (at, line) in text.lines().enumerate() {
        let marker = line.trim().strip_prefix("<!-- ").unwrap_or_default();
        if marker.ends_with(": begin -->") {
            begin = Some(at);
        } else if marker.ends_with(": end -->")
            && let Some(first) = begin.take()
        {
            lines[first..=at].fill("");
        }
    }
    lines
}

fn is_word_char(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

fn starts_with_word(text: &str, word: &str) -> bool {
    text.strip_prefix(word)
        .is_some_and(|rest| !rest.starts_with(is_word_char))
}

/// Returns the first vague actor in a line, in any case. It also finds one inside a `snake_case` name.
fn vague_actor(line: &str) -> Option<&str> {
    line.split(|c: char| !c.is_ascii_alphabetic())
        .find(|word| VAGUE_ACTORS.iter().any(|actor| word.eq_ignore_ascii_case(actor)))
}

/// Returns keyword and name if a line declares a type with a vague name.
fn vague_type(line: &str) -> Option<String> {
    line.match_indices(' ').find_map(|(at, _)| {
        let keyword = line[..at].rsplit(|c| !is_word_char(c)).next()?;
        let name = line[at + 1..].split(|c| !is_word_char(c)).next()?;
        (TYPE_KEYWORDS.contains(&keyword) && VAGUE_TYPES.contains(&name)).then(|| format!("{keyword} {name}"))
    })
}

/// Returns the comment marker and the trimmed prose of a line. Both are empty for a line of code.
fn prose<'a>(extension: &str, line: &'a str) -> (&'static str, &'a str) {
    let markers: &[&'static str] = match extension {
        "md" => return ("", line.trim()),
        "rs" | "proto" | "ts" | "tsx" => &["///", "//!", "//"],
        _ => &["#"],
    };
    let comment = markers.iter().find_map(|marker| {
        let rest = line.trim_start().strip_prefix(marker)?;
        (rest.is_empty() || rest.starts_with(' ')).then_some((*marker, rest.trim()))
    });
    comment.unwrap_or_default()
}

/// Returns the text after the marker of a list item, a quotation or a heading.
fn after_block_marker(text: &str) -> Option<&str> {
    let (marker, rest) = text.split_once(' ')?;
    let consists_of = |part: &str, is_allowed: fn(char) -> bool| !part.is_empty() && part.chars().all(is_allowed);
    let is_numbered = consists_of(marker.strip_suffix('.').unwrap_or_default(), |c| c.is_ascii_digit());
    (matches!(marker, "-" | "*" | ">") || is_numbered || consists_of(marker, |c| c == '#')).then_some(rest)
}

/// Returns each paragraph, list item, heading and table cell with the number of its first line. Skips code blocks.
fn paragraphs(extension: &str, lines: &[&str]) -> Vec<(usize, String)> {
    let mut found = Vec::new();
    let mut open: Option<(usize, String)> = None;
    let (mut in_code_block, mut last_marker) = (false, "");
    for (number, line) in (1_usize..).zip(lines) {
        let (marker, mut text) = prose(extension, line);
        let is_fence = text.starts_with("```");
        in_code_block ^= is_fence;
        if is_fence || in_code_block {
            text = "";
        }
        let item = after_block_marker(text);
        if text.is_empty() || item.is_some() || text.starts_with('|') || marker != last_marker {
            found.extend(open.take());
        }
        last_marker = marker;
        if text.starts_with('|') {
            found.extend(text.split('|').map(|cell| (number, cell.trim().to_owned())));
        } else if text.starts_with('#') {
            found.push((number, text.trim_start_matches(['#', ' ']).to_owned()));
        } else if let Some((_, paragraph)) = &mut open {
            paragraph.push(' ');
            paragraph.push_str(text);
        } else if !text.is_empty() {
            open = Some((number, item.unwrap_or(text).to_owned()));
        }
    }
    found.extend(open);
    found
}

/// Returns true if prose uses *member*, which means a node in the CLI and a peer in the SDKs (docs/reference/glossary.md).
fn says_member(paragraph: &str) -> bool {
    let text = without_names(paragraph).to_lowercase();
    text.split(|c| !is_word_char(c))
        .any(|word| matches!(word, "member" | "members"))
}

/// Replaces each code span with one word, and removes link targets.
fn without_names(paragraph: &str) -> String {
    replace_spans(&replace_spans(paragraph, "`", '`', "X"), "](", ')', "]")
}

/// Replaces each span from `open` to the next `close`.
fn replace_spans(mut text: &str, open: &str, close: char, replacement: &str) -> String {
    let mut replaced = String::new();
    while let Some((before, inside)) = text.split_once(open)
        && let Some((_, after)) = inside.split_once(close)
    {
        replaced.extend([before, replacement]);
        text = after;
    }
    replaced + text
}

fn excerpt<'a>(words: impl Iterator<Item = &'a str>) -> String {
    words.take(EXCERPT_WORDS).collect::<Vec<_>>().join(" ")
}

/// Returns line and rule of each finding in a planted file.
fn check_planted(path: &str, text: &str) -> Vec<(usize, Rule)> {
    let found = findings(&File::new(path, text));
    found.iter().map(|finding| (finding.line, finding.rule)).collect()
}

#[test]
fn vague_actors_are_found_in_prose_strings_and_names() {
    for text in [
        "// Somebody writes.",
        "let id = \"peer/nobody\";",
        "fn whoever_leaves() {}",
        "const ANYBODY: u8 = 0;",
        "f(); // for everybody, or nobody",
    ] {
        assert_eq!(check_planted("a.rs", text), [(1, Rule::VagueActor)], "{text}");
    }
    assert_eq!(check_planted("a.rs", "// some body\nlet nobodys = NoBodyError;"), []);
}

#[test]
fn vague_type_names_are_found() {
    for keyword in TYPE_KEYWORDS {
        for name in VAGUE_TYPES {
            let text = format!("\npub {keyword} {name}<T>");
            assert_eq!(check_planted("a.rs", &text), [(2, Rule::VagueType)], "{text}");
        }
    }
    for text in ["struct Waypoint;", "enum Held_;", "subtype Seen", "Route::Found"] {
        assert_eq!(check_planted("a.rs", text), [], "{text}");
    }
}

#[test]
fn openings_are_found_in_every_kind_of_paragraph() {
    for opening in OPENINGS {
        let text = format!("/// {opening} it is.");
        assert_eq!(check_planted("a.rs", &text), [(1, Rule::Opening)], "{text}");
    }
    for (path, text) in [
        ("a.rs", "//! A file.\n/// What it is."),
        ("a.proto", "\n  // What it is."),
        ("a.tsx", "// A list:\n// - What it is."),
        ("check", "set -e\n# What it is."),
        ("a.md", "Text.\n## How it works"),
        ("a.md", "Text.\n12. Who calls"),
        ("a.md", "Text.\n> Who calls"),
        ("a.md", "Text.\n| name | What it is |"),
    ] {
        assert_eq!(check_planted(path, text), [(2, Rule::Opening)], "{text}");
    }
}

#[test]
fn question_words_pass_outside_the_opening_of_prose() {
    for (path, text) in [
        (
            "a.rs",
            "/// However, it works.\n\n/// Whole numbers.\n\n/// The sameness.",
        ),
        ("a.rs", "/// Returns the leader.\n/// Which one depends on the term."),
        ("a.rs", "f(\"What it is\"); // What it is"),
        ("a.rs", "/// ```text\n/// What it is.\n/// ```"),
        ("a.py", "// What it is.\n#What it is."),
        ("a.md", "```sh\n# What it is\n```"),
    ] {
        assert_eq!(check_planted(path, text), [], "{text}");
    }
}

#[test]
fn member_is_found_in_the_prose_of_pages_but_not_in_names() {
    for text in ["Members vote.", "## A member's key", "| a | each member |"] {
        assert_eq!(check_planted("a.md", text), [(1, Rule::Member)], "{text}");
    }
    for text in [
        "`mesh members` changes the membership.",
        "[Keys](members.md)",
        "```sh\nmesh members\n```",
    ] {
        assert_eq!(check_planted("a.md", text), [], "{text}");
    }
}

#[test]
fn only_a_closed_generated_block_is_skipped() {
    let open = "<!-- table: begin -->\n\nnobody\n\n";
    assert_eq!(check_planted("a.md", open), [(3, Rule::VagueActor)]);
    let closed = format!("{open}<!-- table: end -->\nWhat follows.");
    assert_eq!(check_planted("a.md", &closed), [(6, Rule::Opening)]);
}

#[test]
fn handwritten_files_are_checked_and_generated_ones_are_not() {
    for path in [
        "demo",
        "README.md",
        ".cargo/config.toml",
        "console/src/app.tsx",
        "tests/e2e/release/mod.rs",
    ] {
        assert!(is_checked(path), "{path}");
    }
    for path in [
        "Cargo.lock",
        ".cargo/local.toml",
        "console/dist/app.ts",
        "cli/tests/golden/help.md",
        "tests/released/0.1.0/a.toml",
    ] {
        assert!(!is_checked(path), "{path}");
    }
}

/// Checks a file with two vague actors against a list of exceptions.
fn check_exceptions(exceptions: &str) -> String {
    complaints(&[File::new("a.rs", "nobody\nsomebody")], exceptions).join("\n")
}

#[test]
fn complaint_names_file_line_rule_cure_and_the_line_to_paste() {
    let report = check_exceptions("");
    assert!(
        report.contains("a.rs:2: vague-actor: \"somebody\": name the actor"),
        "{report}"
    );
    assert!(report.ends_with("\na.rs vague-actor 2 REASON"), "{report}");
}

#[test]
fn exception_must_have_the_exact_count_and_a_reason() {
    let exact = "a.rs vague-actor 2 stored text";
    assert_eq!(check_exceptions(&format!("# comment\n\n{exact}\n")), "");
    for (exceptions, expected) in [
        ("a.rs vague-actor 1 stored text", "a.rs:1: vague-actor"),
        ("a.rs vague-actor 3 stored text", "too high"),
        ("a.rs opening 2 stored text", "a.rs has no opening finding"),
        ("gone.rs opening 2 stored text", "gone.rs has no opening finding"),
        ("a.rs vague-actor 2", ":1: expected"),
        ("a.rs vague-actor 2 REASON", ":1: expected"),
        ("a.rs vague-actor 0 stored text", ":1: expected"),
        ("a.rs vague 2 stored text", ":1: expected"),
        (&format!("{exact}\n{exact}"), ":2: path and rule are listed twice"),
    ] {
        let report = check_exceptions(exceptions);
        assert!(report.contains(expected), "{exceptions}: {report}");
    }
}
