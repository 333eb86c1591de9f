//! The user's manual inside the programs, so that an operator needs neither a checkout nor the internet.
//!
//! `mesh manual requests_fail` prints a section, and the console shows it at `/console/manual/requests_fail`.
//! The tables of `docs/runbooks/read-the-status.md` say which section covers a finding or a cause. No other list does.
//!
//! This crate must not contain knowledge of a mesh, or IO.

mod markdown;
mod pages;

use std::sync::OnceLock;

/// The page whose tables link each finding and each cause to its section.
const INDEX: &str = "runbooks/read-the-status";

static PAGES: OnceLock<&[Page]> = OnceLock::new();

/// One Markdown file of the manual.
#[derive(Debug, Clone, Copy)]
pub struct Page {
    /// Its path in `docs/`, without `.md`: `runbooks/dead-peer`.
    pub path: &'static str,
    /// Its Markdown.
    pub text: &'static str,
}

/// A heading with its text and its subsections, or a whole page.
#[derive(Debug, Clone)]
pub struct Section {
    /// The page that contains it.
    pub page: Page,
    /// The heading as a link names it: `no-eligible-peer`. Empty for a whole page.
    pub anchor: String,
    /// Its Markdown.
    pub text: &'static str,
}

/// The target of a link.
#[derive(Debug, PartialEq, Eq)]
pub enum Link {
    /// A topic for [`find`].
    Topic(String),
    /// A file of the source that the programs do not embed, by its path from the root.
    Source(String),
    /// An address on the web.
    Web(String),
}

/// Makes the result of [`pages!`] this process's manual. Without this call, [`find`] finds nothing.
pub fn install(pages: &'static [Page]) {
    PAGES.get_or_init(|| pages);
}

/// Returns the section for a topic, which is one of these:
///
/// - a finding or a cause: `SHARDS_UNSERVED`, `requests_fail`
/// - a page, with or without a heading: `operating/peers#drain-a-peer`, `docs/runbooks/dead-peer.md`
/// - a runbook or a part of the manual: `dead-peer`, `operating`
/// - an alert: `MeshKitQuorumLost`
#[must_use]
pub fn find(topic: &str) -> Option<Section> {
    find_place(topic)
        .or_else(|| find_in_index(topic))
        .or_else(|| find_alert(topic))
}

fn pages() -> impl Iterator<Item = Page> {
    PAGES.get().copied().unwrap_or_default().iter().copied()
}

fn find_place(place: &str) -> Option<Section> {
    let (path, anchor) = place.split_once('#').unwrap_or((place, ""));
    let path = path.strip_prefix("docs/").unwrap_or(path);
    let path = path.strip_suffix(".md").unwrap_or(path);

    let paths = [path.to_owned(), format!("runbooks/{path}"), format!("{path}/README")];
    let page = paths.iter().find_map(|path| pages().find(|page| page.path == path))?;
    page.section(anchor)
}

/// Follows the link around a name in the first column of a table.
fn find_in_index(name: &str) -> Option<Section> {
    let index = find_place(INDEX)?.page;
    let quoted = format!("`{name}`");

    let first_cells = index
        .text
        .lines()
        .filter_map(|line| line.strip_prefix('|')?.split('|').next());
    let link = first_cells
        .flat_map(markdown::links)
        .find(|link| link.label.contains(&quoted))?;
    match index.follow(link.target) {
        Link::Topic(place) => find_place(&place),
        Link::Source(_) | Link::Web(_) => None,
    }
}

fn find_alert(name: &str) -> Option<Section> {
    let anchor = format!("meshkit{}", name.strip_prefix("MeshKit")?.to_lowercase());
    let mut runbooks = pages().filter(|page| page.path.starts_with("runbooks/"));
    runbooks.find_map(|page| page.section(&anchor))
}

impl Page {
    fn section(self, anchor: &str) -> Option<Section> {
        let text = if anchor.is_empty() {
            self.text
        } else {
            markdown::section(self.text, anchor)?
        };
        Some(Section {
            page: self,
            anchor: anchor.to_owned(),
            text,
        })
    }

    /// Resolves the target of a link on this page.
    fn follow(self, target: &str) -> Link {
        if target.contains(':') {
            return Link::Web(target.to_owned());
        }
        if target.starts_with('#') {
            return Link::Topic(format!("{}{target}", self.path));
        }

        let mut parts = vec!["docs"];
        parts.extend(self.path.split('/'));
        parts.pop();
        for part in target.split('/') {
            if part == ".." {
                parts.pop();
            } else {
                parts.push(part);
            }
        }
        let path = parts.join("/");

        let topic = path.strip_prefix("docs/").map(|place| place.replacen(".md", "", 1));
        match topic {
            Some(topic) if find_place(&topic).is_some() => Link::Topic(topic),
            Some(_) | None => Link::Source(path),
        }
    }
}

impl Section {
    /// Returns the text, with each link replaced by the result of `write` for its label and its target.
    pub fn replace_links(&self, mut write: impl FnMut(&str, Link) -> String) -> String {
        let mut out = String::new();
        for (line, is_code) in markdown::lines(self.text) {
            let links = if is_code { Vec::new() } else { markdown::links(line) };
            let mut copied = 0;
            for link in links {
                out.push_str(&line[copied..link.span.start]);
                out.push_str(&write(link.label, self.page.follow(link.target)));
                copied = link.span.end;
            }
            out.push_str(&line[copied..]);
        }
        out
    }
}
