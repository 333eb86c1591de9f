//! Finds the commands of `mesh` and `meshkit-node` in documents and in source code.

/// The programs whose commands are found.
const PROGRAMS: [&str; 2] = ["mesh", "meshkit-node"];
/// Words that may precede a program in a command line.
const WRAPPERS: [&str; 9] = ["$", "sudo", "exec", "time", "if", "until", "do", "then", "!"];
/// Stands for a value that a shell or a format string fills in.
const VALUE: &str = "VALUE";

/// A command as a file has it.
#[derive(Debug)]
pub struct Mention {
    /// The program and its arguments, without quotes and redirections.
    pub words: Vec<String>,
    /// True if it is in a code block, and so has to run as it is. Running text may leave out required arguments.
    pub is_complete: bool,
}

/// The mentions in one file.
#[derive(Debug, Default)]
pub struct Mentions {
    pub commands: Vec<Mention>,
    /// Flags that running text names without their command.
    pub flags: Vec<String>,
}

impl Mentions {
    pub fn in_markdown(text: &str) -> Self {
        let mut found = Self::default();
        for (index, part) in text.replace("\\\n", " ").split("```").enumerate() {
            let (language, block) = part.split_once('\n').unwrap_or_default();
            if index % 2 == 0 {
                let prose = part.replace('\n', " ").replace("\\|", "|");
                for span in prose.split('`').skip(1).step_by(2) {
                    found.add_line(span, false);
                    found
                        .flags
                        .extend(span.starts_with("--").then(|| flags_of(span)).into_iter().flatten());
                }
                continue;
            }
            for line in block.lines().map(str::trim) {
                if language == "sh" || line.starts_with("$ ") {
                    found.add_line(line, true);
                } else {
                    found.add_quoted(line, "`", '`');
                    found.add_line(line.strip_prefix("Next: ").unwrap_or_default(), true);
                }
            }
        }
        found
    }

    /// Finds commands between backticks, and string literals that start with a subcommand of `mesh`.
    pub fn in_source(text: &str, subcommands: &[&str]) -> Self {
        let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
        let lines = code
            .lines()
            .map(|line| line.trim().trim_start_matches(['/', '!', '#']).trim_end_matches('\\'));
        let code = lines.collect::<Vec<_>>().join(" ").replace("\\\"", "'");
        let mut found = Self::default();
        found.add_quoted(&code, "`", '`');
        let in_backticks = found.commands.len();
        found.add_quoted(&code, "\"", '"');
        found.add_quoted(&code, "\"  ", '"');
        let mut literals = found.commands.split_off(in_backticks);
        literals.retain(|literal| {
            literal
                .words
                .get(1)
                .is_some_and(|word| subcommands.contains(&word.as_str()))
        });
        found.commands.append(&mut literals);
        found
    }

    fn add_quoted(&mut self, text: &str, open: &str, close: char) {
        for program in PROGRAMS {
            for (at, _) in text.match_indices(&format!("{open}{program} ")) {
                let quoted = text[at + open.len()..].split([close, '`', '"']).next();
                self.add_line(quoted.unwrap_or_default(), false);
            }
        }
    }

    fn add_line(&mut self, line: &str, is_complete: bool) {
        for mut words in split_commands(line) {
            let is_prefix = |word: &&String| WRAPPERS.contains(&word.as_str()) || word.contains('=');
            let mut start = words.iter().take_while(is_prefix).count();
            // `sudo -u USER`
            start += if words.get(start).is_some_and(|word| word == "-u") {
                2
            } else {
                0
            };
            let name = words.get(start).and_then(|word| word.rsplit('/').next());
            if let Some(program) = PROGRAMS.into_iter().find(|program| Some(*program) == name) {
                words.splice(..=start, [program.to_owned()]);
                self.commands.push(Mention { words, is_complete });
            }
        }
    }
}

fn flags_of(span: &str) -> Vec<String> {
    let words = span.split([' ', '=', ',']).filter(|word| word.len() > 2);
    words
        .filter_map(|word| Some(word.strip_prefix("--")?.to_owned()))
        .collect()
}

/// Splits a shell line into its simple commands, including those in `$(…)` and `<(…)`.
fn split_commands(line: &str) -> Vec<Vec<String>> {
    let (mut commands, mut words) = (Vec::new(), Vec::new());
    let (mut word, mut quote, mut rest) = (None::<String>, None, line);
    while let Some(next) = rest.chars().next() {
        let opens_command = quote != Some('\'') && (rest.starts_with("$(") || rest.starts_with("<("));
        rest = &rest[next.len_utf8()..];
        match next {
            _ if opens_command => {
                let (inner, after) = split_at_closing(&rest[1..]);
                commands.extend(split_commands(inner));
                word.get_or_insert_default().push_str(VALUE);
                rest = after;
            }
            '\'' | '"' if quote.is_none_or(|open| open == next) => {
                quote = quote.xor(Some(next));
                word.get_or_insert_default();
            }
            _ if quote.is_some() => word.get_or_insert_default().push(next),
            '#' if word.is_none() => break,
            ' ' => words.extend(word.take()),
            // Inside a word, a bar separates alternatives: `on|off`.
            '|' | ';' | '&' if word.is_none() || next == ';' => {
                words.extend(word.take());
                commands.push(std::mem::take(&mut words));
            }
            _ => word.get_or_insert_default().push(next),
        }
    }
    words.extend(word);
    commands.push(words);
    for words in &mut commands {
        let is_redirection = |word: &String| word == "<" || ["<<", ">", "2>"].iter().any(|sign| word.starts_with(sign));
        words.truncate(words.iter().position(is_redirection).unwrap_or(words.len()));
    }
    commands
}

/// Returns the text before and after the first unmatched `)`.
fn split_at_closing(text: &str) -> (&str, &str) {
    let mut depth = 0;
    for (at, next) in text.char_indices() {
        match next {
            '(' => depth += 1,
            ')' if depth == 0 => return (&text[..at], &text[at + 1..]),
            ')' => depth -= 1,
            _ => {}
        }
    }
    (text, "")
}
