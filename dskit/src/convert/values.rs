//! Converts dskit values to Annulus syntax. Handles Go durations and flag values, which are always strings.

use std::time::Duration;

use ::config::{Value, ValueKind};
use yaml_rust2::Yaml;

use annulus::internal::config::boolean_word;
use annulus::internal::config::schema::Kind;
use annulus::internal::config::{format_duration, split_list};

/// Converts the value for a key of this kind.
///
/// # Errors
/// Returns a message if the key does not accept the value.
pub(super) fn to_yaml(kind: Kind, value: &Value) -> Result<Yaml, String> {
    // dskit has no custom stores, so the error lists only the built-in ones.
    let expected = || if kind == Kind::Store { annulus::internal::config::expected("", &[]) } else { kind.describe() };
    let refused = || Err(format!("the value must be {}", expected()));
    let scalar = plain(value);
    if let Kind::TextList | Kind::SecretList | Kind::AddressList | Kind::IntegerList(_) = kind {
        // A single `${…}` variable may expand to several list items, so a scalar that contains one is not split. An
        // address that contains a variable is written unquoted, and cannot be validated until the variable is expanded.
        let item = |text: &str| match kind {
            Kind::AddressList if text.contains("${") => unquoted(text),
            _ => Some(string(text)),
        };
        let list = match scalar.filter(|text| text.contains("${")) {
            Some(text) => item(&text),
            None => items(value)
                .and_then(|items| items.iter().map(|text| item(text)).collect::<Option<_>>())
                .map(Yaml::Array),
        };
        return list.map_or_else(refused, Ok);
    }
    let Some(text) = scalar else { return refused() };
    if let Kind::Text | Kind::Secret = kind {
        return Ok(Yaml::String(text));
    }
    let text = text.trim();
    let whole = |low: u64, high: u64| {
        let number = integer(text).filter(|number| (low..=high).contains(number))?;
        i64::try_from(number).ok().map(Yaml::Integer)
    };
    let made = match kind {
        _ if text.contains("${") => unquoted(text),
        Kind::Bool => boolean(text).map(Yaml::Boolean),
        Kind::Integer(low, high) => whole(low, high),
        Kind::Size => whole(0, u64::MAX),
        Kind::Number => {
            text.parse().ok().filter(|number: &f64| number.is_finite()).map(|number| Yaml::Real(number.to_string()))
        }
        Kind::Duration => duration(text).map(format_duration).map(Yaml::String),
        Kind::Store => text.parse::<annulus::config::StoreKind>().ok().map(|_| string(text)),
        Kind::Choice(words) => words.contains(&text).then(|| string(text)),
        _ => Some(string(text)),
    };
    made.map_or_else(refused, Ok)
}

/// Returns a value that is written without quotes, so that a variable in it can expand to a number or boolean.
fn unquoted(text: &str) -> Option<Yaml> {
    let is_safe = |c: char| c.is_ascii_alphanumeric() || "${}:-_.".contains(c);
    text.chars().all(is_safe).then(|| Yaml::Real(text.to_owned()))
}

/// Parses a Go integer, such as `1_000`, `0x10` or the octal `010`. Go's YAML parser also accepts `1e3`.
pub(super) fn integer(text: &str) -> Option<u64> {
    let text = text.replace('_', "").to_ascii_lowercase();
    let prefixes = [("0x", 16), ("0o", 8), ("0b", 2), ("0", 8), ("", 10)];
    let exact =
        prefixes.iter().find_map(|&(prefix, radix)| u64::from_str_radix(text.strip_prefix(prefix)?, radix).ok());
    exact.or_else(|| text.parse::<f64>().ok()?.to_string().parse().ok())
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

pub(super) fn string(text: &str) -> Yaml {
    Yaml::String(text.to_owned())
}

/// Parses a Go duration such as `1m0s` or `1.5h`. A bare number means nanoseconds.
pub(super) fn duration(text: &str) -> Option<Duration> {
    if let Ok(nanoseconds) = text.parse() {
        return Some(Duration::from_nanos(nanoseconds));
    }
    let mut rest = text;
    let mut sum = Duration::ZERO;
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
    use crate::convert::draft::render;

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
        let of = |kind, value: Value| to_yaml(kind, &value).map(|value| render(&value)).map_err(|_| ());
        assert_eq!(of(Kind::Integer(0, 9), "7".into()), Ok("7".to_owned()));
        assert_eq!(of(Kind::Integer(0, 9), "70".into()), Err(()));
        assert_eq!(of(Kind::Bool, "yes".into()), Ok("true".to_owned()));
        assert_eq!(of(Kind::Text, "5".into()), Ok("\"5\"".to_owned()));
        assert_eq!(of(Kind::Text, "a\"b: #".into()), Ok("\"a\\\"b: #\"".to_owned()));
        assert_eq!(of(Kind::TextList, "a, b".into()), Ok("[a, b]".to_owned()));
        assert_eq!(of(Kind::Integer(0, 9), "${X}".into()), Ok("${X}".to_owned()));
        assert_eq!(of(Kind::Choice(&["a"]), "b".into()), Err(()));
    }
}
