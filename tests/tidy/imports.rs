//! Extracts the paths that a Rust file names, outside comments, strings and test code.

use super::source::code;

/// A path in a `use` item or in code. `crate`, `self` and `super` are resolved, so it starts at the crate's root.
///
/// Any other path is taken to start in the module that contains it.
pub struct Import {
    pub path: Vec<String>,
    /// The name that a `use` item binds. `None` for a path in code.
    pub binding: Option<String>,
    pub line: usize,
}

#[derive(Default)]
pub struct Imports {
    pub paths: Vec<Import>,
    /// Modules that are declared under `#[cfg(test)]`.
    pub test_modules: Vec<Vec<String>>,
}

/// Scans the file of `module`.
pub fn scan(module: &[String], text: &str) -> Imports {
    let code = code(text);
    let scanner = Scanner {
        tokens: tokenize(&code),
        at: 0,
        module: module.to_vec(),
        imports: Imports::default(),
    };
    scanner.run()
}

fn is_name_char(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

/// Splits code into names, `::` and single characters, each with its line number.
fn tokenize(code: &str) -> Vec<(&str, usize)> {
    let mut tokens = Vec::new();
    for (line, number) in code.lines().zip(1..) {
        let mut rest = line.trim_start();
        while let Some(first) = rest.chars().next() {
            let length = match rest.find(|c| !is_name_char(c)) {
                Some(0) if rest.starts_with("::") => 2,
                Some(0) => first.len_utf8(),
                end => end.unwrap_or(rest.len()),
            };
            tokens.push((&rest[..length], number));
            rest = rest[length..].trim_start();
        }
    }
    tokens
}

struct Scanner<'a> {
    tokens: Vec<(&'a str, usize)>,
    at: usize,
    /// The module that contains the current token.
    module: Vec<String>,
    imports: Imports,
}

impl<'a> Scanner<'a> {
    fn run(mut self) -> Imports {
        // One entry per open brace: true if it opens an inline module.
        let mut braces = Vec::new();
        while self.at < self.tokens.len() {
            if self.consume(&["#", "[", "cfg", "(", "test", ")", "]"]) {
                self.skip_test_item();
            } else if self.consume(&["use"]) {
                self.read_path(self.module.clone(), true);
            } else if self.consume(&["mod"]) {
                let name = self.advance();
                if self.consume(&["{"]) {
                    self.module.push(name.to_owned());
                    braces.push(true);
                }
            } else if self.peek().starts_with(is_name_char) {
                self.read_path(self.module.clone(), false);
            } else {
                match self.advance() {
                    "{" => braces.push(false),
                    "}" if braces.pop() == Some(true) => drop(self.module.pop()),
                    _ => {}
                }
            }
        }
        self.imports
    }

    /// Returns the current token, or an empty string at the end of the file.
    fn peek(&self) -> &'a str {
        self.tokens.get(self.at).map_or("", |(token, _)| token)
    }

    fn advance(&mut self) -> &'a str {
        let token = self.peek();
        self.at += 1;
        token
    }

    /// Skips `expected` and returns true if these tokens come next.
    fn consume(&mut self, expected: &[&str]) -> bool {
        let next = self.tokens.iter().skip(self.at).take(expected.len());
        let matches = next.map(|(token, _)| token).eq(expected);
        if matches {
            self.at += expected.len();
        }
        matches
    }

    /// Records a path, or every leaf of a `use` tree.
    fn read_path(&mut self, mut path: Vec<String>, is_use: bool) {
        let line = self.tokens.get(self.at).map_or(0, |(_, line)| *line);
        loop {
            match self.advance() {
                "{" => {
                    while !self.peek().is_empty() && !self.consume(&["}"]) {
                        self.read_path(path.clone(), is_use);
                        self.consume(&[","]);
                    }
                    return;
                }
                "crate" => path.clear(),
                "super" => drop(path.pop()),
                "self" => {}
                name => path.push(name.to_owned()),
            }
            if !self.consume(&["::"]) {
                break;
            }
        }
        let binding = if is_use && self.consume(&["as"]) {
            Some(self.advance().to_owned())
        } else {
            path.last().filter(|_| is_use).cloned()
        };
        self.imports.paths.push(Import { path, binding, line });
    }

    /// Skips the item, statement or field that follows `#[cfg(test)]`.
    fn skip_test_item(&mut self) {
        let mut depth = 0_usize;
        // A comma ends a field or a variant, but not an item with generic parameters.
        let mut is_item = false;
        while !self.peek().is_empty() && (depth > 0 || !matches!(self.peek(), "}" | ")" | "]")) {
            match (self.advance(), depth) {
                ("mod", 0) => {
                    let name = vec![self.peek().to_owned()];
                    self.imports.test_modules.push([self.module.clone(), name].concat());
                }
                ("fn" | "impl" | "struct" | "enum" | "trait" | "type" | "const" | "static" | "let", 0) => {
                    is_item = true
                }
                (";", 0) | ("}", 1) => return,
                (",", 0) if !is_item => return,
                ("{" | "(" | "[", _) => depth += 1,
                ("}" | ")" | "]", _) => depth -= 1,
                _ => {}
            }
        }
    }
}
