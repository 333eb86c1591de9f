//! Advice for the name of a setting that does not exist.

use proto::{names::suggest_among, v1::Config};

/// More names than this are no suggestion any more.
const SUGGESTED_MAX: usize = 4;

/// Returns the settings that were probably meant, or else where to find them all.
pub fn advice(config: &Config, name: &str) -> String {
    let names = || config.items.iter().map(|setting| setting.name.as_str());

    // People also leave the section out, or guess it wrongly: `lease` or `peers.lease` for `presence.lease`.
    let similar = match suggest_among(name, names()) {
        Some(meant) => vec![meant],
        None => Vec::from_iter(names().filter(|known| suggest_among(last_part(name), [last_part(known)]).is_some())),
    };

    if (1..=SUGGESTED_MAX).contains(&similar.len()) {
        format!("did you mean `{}`?", similar.join("` or `"))
    } else {
        "see `mesh config list`".to_owned()
    }
}

fn last_part(name: &str) -> &str {
    name.rsplit('.').next().unwrap_or(name)
}
