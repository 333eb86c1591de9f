//! Readable durations in messages whose stored wording cannot change.

use crate::duration::humanize_ms;

/// Rewrites `900000 ms` as `15 min`, and `1000 to 60000 ms` as `1 s to 1 min`. Text between backticks is user input and
/// stays unchanged.
#[must_use]
pub fn humanize_durations(message: &str) -> String {
    let parts = message.split('`').enumerate().map(|(index, part)| match index % 2 {
        0 => humanize_unquoted(part),
        _ => part.to_owned(),
    });
    parts.collect::<Vec<_>>().join("`")
}

fn humanize_unquoted(text: &str) -> String {
    let words: Vec<&str> = text.split(' ').collect();
    let (mut rest, mut output) = (words.as_slice(), Vec::new());
    while let [word, following @ ..] = rest {
        rest = following;
        output.push(match (word.parse(), following) {
            (Ok(ms), [unit, after @ ..]) if is_unit(unit) => {
                rest = after;
                unit.replacen("ms", &humanize_ms(ms), 1)
            }
            (Ok(ms), ["to", _, unit, ..]) if is_unit(unit) => humanize_ms(ms),
            // The range of a setting: `50 to 600000 (ms), not 7`.
            (Ok(min), ["to", max, "(ms),", "not", value, after @ ..]) => {
                rest = after;
                let spell = |number: &str| number.parse().map_or_else(|_| number.to_owned(), humanize_ms);
                format!("{} to {}, not {}", humanize_ms(min), spell(max), spell(value))
            }
            _ => (*word).to_owned(),
        });
    }
    output.join(" ")
}

fn is_unit(word: &str) -> bool {
    word.trim_end_matches([',', ';', ':', '.', ')']) == "ms"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unquoted_milliseconds_are_respelt() {
        for (stored, shown) in [
            (
                "revision 3000 is 5 ms old; for 900000 ms",
                "revision 3000 is 5 ms old; for 15 min",
            ),
            ("not within 1000 to 2592000000 ms, so", "not within 1 s to 30 d, so"),
            ("`a 9000 ms`  is 9000 ms", "`a 9000 ms`  is 9 s"),
            ("50 to 600000 (ms), not 7", "50 ms to 10 min, not 7 ms"),
            ("1000 to 2000 msgs", "1000 to 2000 msgs"),
        ] {
            assert_eq!(humanize_durations(stored), shown);
        }
    }
}
