//! Parses the values of settings.

use api_input::duration::{self, ParseError};
use statemachine::record::{
    Config, Definition, EXTRA_WEIGHT, SettingUnit, definition, weighted_scorer, weighted_telemetry,
};

use crate::Error;

/// The text of an address that is not set.
pub(super) const NO_ADDRESS: &str = "none";

/// Reads the witness's address. Null, an empty text and [`NO_ADDRESS`] remove it.
pub(super) fn parse_address(value: prost_types::Value) -> Result<Option<String>, Error> {
    use prost_types::value::Kind as Value;
    match value.kind {
        Some(Value::NullValue(_)) => Ok(None),
        Some(Value::StringValue(text)) => {
            let text = api_input::address::bracket(&text)
                .map_err(|why| Error::invalid("settings", format!("`{}`: {why}", Config::WITNESS)))?;
            Ok(Some(text).filter(|text| !text.is_empty() && !text.eq_ignore_ascii_case(NO_ADDRESS)))
        }
        _ => Err(Error::invalid(
            "settings",
            format!("`{}`: write host:port", Config::WITNESS),
        )),
    }
}

/// Returns true if a value asks for the default.
pub(super) fn is_null(value: &prost_types::Value) -> bool {
    matches!(value.kind, Some(prost_types::value::Kind::NullValue(_)))
}

/// Returns the definition of a setting, which may be the weight of a third-party scorer.
pub(super) fn definition_or_weight(name: &str) -> Option<&'static Definition> {
    definition(name).or_else(|| weighted_scorer(name).map(|_| &EXTRA_WEIGHT))
}

/// Refuses a setting that is the weight of a scorer that is not registered.
pub(super) fn check_scorer(name: &str, registered: &[String]) -> Result<(), Error> {
    let exists = |scorer: &str| weighted_telemetry(scorer).is_some() || registered.iter().any(|known| known == scorer);
    let Some(scorer) = weighted_scorer(name).filter(|scorer| !exists(scorer)) else {
        return Ok(());
    };
    let why = format!(
        "cannot set `{name}`: scorer `{scorer}` is not registered (registered: {})",
        registered.join(", ")
    );
    let hint = format!(
        "to weigh a figure that peers report, set `rebalance.weight.telemetry.{scorer}`; a scorer of your own needs nodes that register it"
    );
    Err(Error::invalid("settings", why).hint(hint))
}

/// Parses a setting's value as an integer. Returns `None` for null, which resets it to the default.
///
/// Text is a person's, and needs its unit. A number is a program's, in the `unit` with which the API lists the setting.
pub(super) fn parse_value(name: &str, value: prost_types::Value) -> Result<Option<u64>, Error> {
    use prost_types::value::Kind as Value;
    let invalid = |why: &str| Err(Error::invalid("settings", format!("`{name}`: {why}")));
    let Some(setting) = definition_or_weight(name) else {
        let escaped: String = name.chars().take(80).flat_map(char::escape_default).collect();
        let why = format!("there is no setting `{escaped}`; `mesh config list` shows all settings");
        return Err(Error::invalid("settings", why));
    };
    let choices = setting.unit.choices();
    let one_of = || format!("one of {} is needed", choices.join(", "));
    match value.kind {
        Some(Value::NullValue(_)) => Ok(None),
        Some(Value::StringValue(text)) if !choices.is_empty() => match choice_index(choices, &text) {
            Some(index) => Ok(Some(index)),
            None => invalid(&one_of()),
        },
        Some(_) if !choices.is_empty() => invalid(&one_of()),
        Some(Value::NumberValue(number)) => match exact_integer(number) {
            Some(number) => Ok(Some(number)),
            None if setting.unit == SettingUnit::Permille => invalid("write a percentage as text, such as \"0.5%\""),
            None => invalid("a whole number from 0 to 2^53-1 is needed"),
        },
        Some(Value::StringValue(text)) => match parse_with_unit(setting, text.trim()) {
            Ok(number) => Ok(Some(number)),
            Err(why) => invalid(&why),
        },
        Some(Value::BoolValue(_) | Value::StructValue(_) | Value::ListValue(_)) | None => {
            invalid("a whole number is needed")
        }
    }
}

/// Returns the index of a word among `choices`. Case is ignored, and a space or a hyphen counts as an underscore.
pub(in crate::services) fn choice_index(choices: &[&str], text: &str) -> Option<u64> {
    let text = text.trim().replace([' ', '-'], "_");
    let index = choices.iter().position(|word| word.eq_ignore_ascii_case(&text))?;
    Some(index as u64)
}

/// Converts a JSON number, which is floating-point, if it is an integer small enough to be exact.
fn exact_integer(number: f64) -> Option<u64> {
    const EXACT_MAX: f64 = 9_007_199_254_740_991.0;
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "whole, not negative and below 2^53"
    )]
    ((0.0..=EXACT_MAX).contains(&number) && number.fract() == 0.0).then_some(number as u64)
}

/// Parses a number and its unit. The unit may be left out only where the number cannot mean anything else.
fn parse_with_unit(setting: &Definition, text: &str) -> Result<u64, String> {
    if let Ok(number) = text.parse::<u64>() {
        return match (setting.unit, number) {
            (SettingUnit::Milliseconds, 1..) => Err(duration::ask_for_unit(number, &(setting.min..=setting.max))),
            (SettingUnit::Permille, 1..) => Err(format!("`{number}` has no unit: write a percentage, such as 0.5%")),
            _ => Ok(number),
        };
    }

    let escaped: String = text.chars().take(80).flat_map(char::escape_default).collect();
    match setting.unit {
        SettingUnit::Milliseconds if text.eq_ignore_ascii_case("off") => Ok(0),
        SettingUnit::Milliseconds => match duration::parse(text) {
            Ok(duration) => u64::try_from(duration.as_millis()).map_err(|_| format!("`{escaped}` is too long")),
            Err(ParseError::TooLong(_)) => Err(format!("`{escaped}` is too long")),
            Err(ParseError::Empty | ParseError::NoUnit(_) | ParseError::Malformed(_)) => Err(format!(
                "`{escaped}` is not a duration: write numbers with ms, s, m, h or d, such as 15m, 1h30m or 7d"
            )),
        },
        SettingUnit::Percent => {
            let number = text
                .strip_suffix('%')
                .map(str::trim_end)
                .and_then(|text| text.parse().ok());
            number.ok_or_else(|| format!("`{escaped}` is not a whole number of percent, such as 30"))
        }
        SettingUnit::Permille => parse_permille(text).ok_or_else(|| {
            format!("`{escaped}` is not a percentage: write at most one decimal and the sign, such as 0.5%")
        }),
        SettingUnit::Count | SettingUnit::Approvers | SettingUnit::Mode => Err(format!(
            "`{escaped}` is not a whole number: write only digits, such as 8000"
        )),
    }
}

/// Parses a percentage with at most one significant decimal, such as `0.5%`, into thousandths.
fn parse_permille(text: &str) -> Option<u64> {
    let number = text.strip_suffix('%')?.trim_end();
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let tenths = match fraction.trim_end_matches('0').as_bytes() {
        [] => 0,
        [digit @ b'1'..=b'9'] => u64::from(digit - b'0'),
        _ => return None,
    };
    whole.parse::<u64>().ok()?.checked_mul(10)?.checked_add(tenths)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn permille_is_written_as_a_percentage() {
        let gain = definition("rebalance.gain").unwrap();
        for (text, expected) in [("0.5%", 5), ("0.50 %", 5), ("2%", 20), ("10.0%", 100), ("0", 0)] {
            assert_eq!(parse_with_unit(gain, text), Ok(expected), "{text}");
        }
        for text in ["5", "0.5", "0.05%", "0.55%", "-1%", "%", "1.x%", "9999999999999999999%"] {
            parse_with_unit(gain, text).unwrap_err();
        }
    }

    #[test]
    fn values_are_whole_numbers_durations_or_null() {
        let value = |kind| prost_types::Value { kind: Some(kind) };
        use prost_types::value::Kind as Value;
        let ms = "retention.history";
        for (name, given, expected) in [
            ("limits.peers", Value::NumberValue(7.0), Some(Some(7))),
            ("limits.peers", Value::NumberValue(7.5), None),
            ("limits.peers", Value::NumberValue(-1.0), None),
            ("limits.peers", Value::NumberValue(1e300), None),
            ("limits.peers", Value::NumberValue(f64::NAN), None),
            ("limits.peers", Value::StringValue("12".into()), Some(Some(12))),
            ("limits.peers", Value::StringValue("15m".into()), None),
            ("limits.peers", Value::BoolValue(true), None),
            ("limits.peers", Value::NullValue(0), Some(None)),
            (ms, Value::StringValue("15m".into()), Some(Some(900_000))),
            (ms, Value::StringValue("2d".into()), Some(Some(172_800_000))),
            (ms, Value::StringValue("99999999999999999999d".into()), None),
            (ms, Value::StringValue("1h30m".into()), Some(Some(5_400_000))),
            (ms, Value::StringValue("5 m".into()), Some(Some(300_000))),
            (ms, Value::StringValue("90 min".into()), Some(Some(5_400_000))),
            (ms, Value::StringValue("2 days".into()), Some(Some(172_800_000))),
            (ms, Value::StringValue("PT1H".into()), Some(Some(3_600_000))),
            (ms, Value::StringValue("Off".into()), Some(Some(0))),
            ("limits.peers", Value::StringValue("off".into()), None),
            (ms, Value::StringValue(" 3600 ".into()), None),
            (ms, Value::StringValue("+3600".into()), None),
            (ms, Value::StringValue("0".into()), Some(Some(0))),
            (ms, Value::NumberValue(3_600.0), Some(Some(3_600))),
            (ms, Value::StringValue("1 month".into()), None),
            (ms, Value::StringValue("-1h".into()), None),
            (ms, Value::StringValue("5m3".into()), None),
            ("limits.peers", Value::StringValue("10k".into()), None),
            (
                "presence.silent_percent",
                Value::StringValue("40%".into()),
                Some(Some(40)),
            ),
            (
                "presence.silent_percent",
                Value::StringValue("40 %".into()),
                Some(Some(40)),
            ),
            ("presence.silent_percent", Value::StringValue("0.4".into()), None),
            (
                "approvals.peers.drain",
                Value::StringValue("two admins".into()),
                Some(Some(3)),
            ),
            (ms, Value::StringValue("m".into()), None),
            (
                "approvals.peers.drain",
                Value::StringValue("none".into()),
                Some(Some(0)),
            ),
            (
                "approvals.peers.drain",
                Value::StringValue("Two_Admins".into()),
                Some(Some(3)),
            ),
            ("approvals.peers.drain", Value::StringValue("2".into()), None),
            ("approvals.peers.drain", Value::NumberValue(2.0), None),
            ("approvals.peers.drain", Value::NullValue(0), Some(None)),
            (ms, Value::StringValue(String::new()), None),
        ] {
            assert_eq!(
                parse_value(name, value(given.clone())).ok(),
                expected,
                "{name} {given:?}"
            );
        }
        for given in [Value::BoolValue(true), Value::NumberValue(1.0), Value::NullValue(0)] {
            let refused = parse_value("policy.nothing", value(given)).unwrap_err();
            assert!(refused.to_string().contains("there is no setting"), "{refused}");
        }
    }
}
