//! Converts dskit values to Annulus syntax. Handles Go durations and flag values, which are always strings.

use std::time::Duration;

use ::config::{Value, ValueKind};

use crate::config::schema::Kind;
use crate::config::text::yaml::boolean_word;
use crate::config::units::{format_duration, split_list};

/// Formats the value as YAML for a key of this kind.
///
/// # Errors
/// Returns a message if the key does not accept the value.
pub(super) fn to_yaml(kind: Kind, value: &Value) -> Result<String, String> {
    // dskit has no custom stores.
    let expected = || if kind == Kind::Store { crate::config::store_names::expected("", &[]) } else { kind.describe() };
    let refused = || Err(format!("the value must be {}", expected()));
    if let Kind::TextList | Kind::SecretList | Kind::AddressList | Kind::IntegerList(_) = kind {
        return match items(value) {
            Some(items) => Ok(format!("[{}]", items.iter().map(|item| quoted(item)).collect::<Vec<_>>().join(", "))),
            None => refused(),
        };
    }
    let Some(text) = plain(value) else { return refused() };
    let text = text.trim();
    // A placeholder's type is unknown until it is expanded.
    if text.contains("${") {
        let is_text = matches!(kind, Kind::Text | Kind::Secret);
        return Ok(if is_text { quoted(text) } else { text.to_owned() });
    }
    let made = match kind {
        Kind::Bool => boolean(text).map(|on| on.to_string()),
        Kind::Integer(low, high) => {
            text.parse().ok().filter(|number: &u64| (low..=high).contains(number)).map(|number| number.to_string())
        }
        Kind::Number => text.parse().ok().filter(|number: &f64| number.is_finite()).map(|number| number.to_string()),
        Kind::Size => text.parse::<u64>().ok().map(|bytes| bytes.to_string()),
        Kind::Duration => duration(text).map(format_duration),
        Kind::Store => text.parse::<crate::config::StoreKind>().ok().map(|_| text.to_owned()),
        Kind::Choice(words) => words.contains(&text).then(|| text.to_owned()),
        _ => Some(quoted(text)),
    };
    made.map_or_else(refused, Ok)
}

/// Parses the value of a boolean flag or YAML key.
pub(super) fn boolean(text: &str) -> Option<bool> {
    match text {
        "true" | "True" | "TRUE" | "1" | "t" | "T" => Some(true),
        "false" | "False" | "FALSE" | "0" | "f" | "F" => Some(false),
        _ => boolean_word(text),
    }
}

/// Returns a scalar value as a string.
pub(super) fn plain(value: &Value) -> Option<String> {
    match &value.kind {
        ValueKind::String(text) => Some(text.clone()),
        ValueKind::Boolean(value) => Some(value.to_string()),
        ValueKind::I64(number) => Some(number.to_string()),
        ValueKind::U64(number) => Some(number.to_string()),
        ValueKind::Float(number) => Some(number.to_string()),
        _ => None,
    }
}

/// Returns the items of a list or a comma-separated string.
pub(super) fn items(value: &Value) -> Option<Vec<String>> {
    match &value.kind {
        ValueKind::Array(items) => items.iter().map(plain).collect(),
        _ => plain(value).map(|text| split_list(&text).map(str::to_owned).collect()),
    }
}

pub(super) fn quoted(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

/// Parses a Go duration such as `1m0s` or `1.5h`. A bare number means nanoseconds.
pub(super) fn duration(text: &str) -> Option<Duration> {
    if let Ok(nanoseconds) = text.parse() {
        return Some(Duration::from_nanos(nanoseconds));
    }
    let (mut rest, mut sum) = (text, Duration::ZERO);
    while !rest.is_empty() {
        let digits = rest.find(|c: char| !c.is_ascii_digit() && c != '.')?;
        let (number, behind) = rest.split_at(digits);
        let length = behind.find(|c: char| c.is_ascii_digit() || c == '.').unwrap_or(behind.len());
        let (unit, behind) = behind.split_at(length);
        let seconds = match unit {
            "ns" => 1e-9,
            "us" | "µs" | "μs" => 1e-6,
            "ms" => 1e-3,
            "s" => 1.0,
            "m" => 60.0,
            "h" => 3600.0,
            _ => return None,
        };
        sum = sum.checked_add(Duration::try_from_secs_f64(number.parse::<f64>().ok()? * seconds).ok()?)?;
        rest = behind;
    }
    (!text.is_empty()).then_some(sum)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_of_go_are_understood() {
        for (text, shown) in [
            ("1m0s", Some("1m")),
            ("1h30m0s", Some("1h30m")),
            ("1.5h", Some("1h30m")),
            ("300ms", Some("300ms")),
            ("0", Some("0s")),
            ("0s", Some("0s")),
            ("5000000000", Some("5s")),
            ("336h0m0s", Some("14days")),
            ("", None),
            ("-1s", None),
            ("1d", None),
            ("s", None),
            ("5", Some("5ns")),
        ] {
            assert_eq!(duration(text).map(format_duration).as_deref(), shown, "{text}");
        }
    }

    #[test]
    fn values_are_formatted_for_the_type_of_the_target_key() {
        let of = |kind, value: Value| to_yaml(kind, &value).map_err(|_| ());
        assert_eq!(of(Kind::Integer(0, 9), "7".into()), Ok("7".to_owned()));
        assert_eq!(of(Kind::Integer(0, 9), 70_i64.into()), Err(()));
        assert_eq!(of(Kind::Bool, true.into()), Ok("true".to_owned()));
        assert_eq!(of(Kind::Text, 5_i64.into()), Ok("\"5\"".to_owned()));
        assert_eq!(of(Kind::Text, "a\"b: #".into()), Ok("\"a\\\"b: #\"".to_owned()));
        assert_eq!(of(Kind::TextList, "a, b".into()), Ok("[\"a\", \"b\"]".to_owned()));
        assert_eq!(of(Kind::Integer(0, 9), "${X}".into()), Ok("${X}".to_owned()));
        assert_eq!(of(Kind::Choice(&["a"]), "b".into()), Err(()));
    }
}
