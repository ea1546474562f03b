//! The syntax of durations, sizes, secrets and lists in configuration files.
//!
//! Durations are parsed to [`std::time::Duration`], sizes to [`ByteSize`], and secrets to [`Secret`].

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use secrecy::{ExposeSecret as _, SecretString};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The mask shown in place of a secret. Mimir, Loki and Tempo use the same one.
pub const SECRET_MASK: &str = "********";

/// A string that is never printed, such as a token, password or key.
///
/// `Debug`, `Display` and `Serialize` show `********`. An empty secret is shown as empty, so that an operator can see
/// whether it is set. Only [`Secret::expose`] returns the value. Its memory is zeroed on drop.
#[derive(Clone, Default, Deserialize)]
#[serde(transparent)]
pub struct Secret(SecretString);

impl PartialEq for Secret {
    fn eq(&self, other: &Self) -> bool {
        self.expose() == other.expose()
    }
}

impl Eq for Secret {}

impl Secret {
    /// Creates a secret from a string.
    pub fn new(text: impl Into<String>) -> Self {
        Self(text.into().into())
    }

    /// Returns the secret value.
    #[must_use]
    pub fn expose(&self) -> &str {
        self.0.expose_secret()
    }

    /// Returns `true` if the secret is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.expose().is_empty()
    }
}

impl fmt::Display for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.is_empty() { "" } else { SECRET_MASK })
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\"{self}\"")
    }
}

impl Serialize for Secret {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl FromStr for Secret {
    type Err = std::convert::Infallible;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Ok(Self::new(text))
    }
}

impl From<&str> for Secret {
    fn from(text: &str) -> Self {
        Self::new(text)
    }
}

/// A number of bytes, written as `1400B`, `64KiB`, `20MiB`, or as a plain number.
///
/// `KB`, `MB` and `GB` are powers of 1000. `KiB`, `MiB` and `GiB` are powers of 1024.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ByteSize(pub u64);

const SIZE_UNITS: [(&str, u64); 8] = [
    ("GiB", 1 << 30),
    ("MiB", 1 << 20),
    ("KiB", 1 << 10),
    ("GB", 1_000_000_000),
    ("MB", 1_000_000),
    ("KB", 1_000),
    ("kB", 1_000),
    ("B", 1),
];

impl FromStr for ByteSize {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let text = text.trim();
        let (digits, factor) = SIZE_UNITS
            .iter()
            .find_map(|(unit, factor)| text.strip_suffix(unit).map(|digits| (digits.trim_end(), *factor)))
            .unwrap_or((text, 1));
        if digits.is_empty() || !digits.bytes().all(|b| b.is_ascii_digit()) {
            return Err("expected a whole number of B, KiB, MiB or GiB".to_owned());
        }
        let number: u64 = digits.parse().map_err(|_| "the number is too large".to_owned())?;
        number.checked_mul(factor).map(Self).ok_or_else(|| "the size is too large".to_owned())
    }
}

impl fmt::Display for ByteSize {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (unit, factor) = SIZE_UNITS
            .iter()
            .take(3)
            .find(|(_, factor)| self.0 >= *factor && self.0.is_multiple_of(*factor))
            .map_or(("B", 1), |(unit, factor)| (*unit, *factor));
        write!(f, "{}{unit}", self.0 / factor)
    }
}

impl Serialize for ByteSize {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for ByteSize {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        #[derive(Deserialize)]
        #[serde(untagged)]
        enum Written {
            Bytes(u64),
            Text(String),
        }
        match Written::deserialize(deserializer)? {
            Written::Bytes(bytes) => Ok(Self(bytes)),
            Written::Text(text) => text.parse().map_err(serde::de::Error::custom),
        }
    }
}

/// Parses a duration such as `15s`, `1m30s`, `200ms`, `7days` or `0s`.
///
/// Months and years are rejected. They have no fixed length, and `1M` is usually a typo for one minute.
///
/// # Errors
///
/// Fails if the text is malformed or uses months or years.
pub fn parse_duration(text: &str) -> Result<Duration, DurationError> {
    let text = text.trim();
    if let Some(hint) = unit_hint(text) {
        return Err(DurationError::NoFixedLength(hint));
    }
    humantime::parse_duration(text).map_err(|error| DurationError::Malformed(error.to_string()))
}

/// An error from [`parse_duration`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum DurationError {
    /// The duration uses months or years. Contains a hint on what to write instead.
    #[error("{0}")]
    NoFixedLength(String),
    /// The text is not a sequence of numbers with units. Contains the parser's message.
    #[error("{0}")]
    Malformed(String),
}

/// Returns a hint if the text uses a unit that has no fixed length.
pub(crate) fn unit_hint(text: &str) -> Option<String> {
    let mut units = text.split(|c: char| !c.is_ascii_alphabetic());
    let unit =
        units.find(|unit| matches!(*unit, "M" | "month" | "months") || unit.to_ascii_lowercase().starts_with('y'))?;
    Some(match unit {
        "M" => format!("`M` would mean months; for minutes write `{}`", text.replace('M', "m")),
        _ => format!("`{unit}` has no fixed length; write days, such as 30d"),
    })
}

/// Formats a duration without spaces, such as `1m30s`, in the syntax that [`parse_duration`] accepts.
#[must_use]
pub fn format_duration(duration: Duration) -> String {
    const DAY: u64 = 24 * 60 * 60;
    let days = duration.as_secs() / DAY;
    let rest = duration.saturating_sub(Duration::from_secs(days * DAY));
    let rest = if days > 0 && rest.is_zero() { String::new() } else { humantime::format_duration(rest).to_string() };
    let days = match days {
        0 => String::new(),
        1 => "1day".to_owned(),
        days => format!("{days}days"),
    };
    format!("{days}{}", rest.replace(' ', ""))
}

/// `#[serde(with = "units::duration")]` for a [`Duration`].
pub(crate) mod duration {
    use super::{Deserialize, Deserializer, Duration, Serializer, format_duration, parse_duration};

    pub(crate) fn serialize<S: Serializer>(value: &Duration, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&format_duration(*value))
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Duration, D::Error> {
        parse_duration(&String::deserialize(deserializer)?).map_err(serde::de::Error::custom)
    }
}

/// `#[serde(with = "units::optional_duration")]` for a duration that a profile may supply.
pub(crate) mod optional_duration {
    use super::{Deserialize, Deserializer, Duration, Serializer, format_duration, parse_duration};

    pub(crate) fn serialize<S: Serializer>(value: &Option<Duration>, serializer: S) -> Result<S::Ok, S::Error> {
        match value {
            Some(duration) => serializer.serialize_some(&format_duration(*duration)),
            None => serializer.serialize_none(),
        }
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Duration>, D::Error> {
        Option::<String>::deserialize(deserializer)?
            .map(|text| parse_duration(&text).map_err(serde::de::Error::custom))
            .transpose()
    }
}

/// Splits a comma-separated list, as dskit's command-line flags do.
pub fn split_list(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').map(str::trim).filter(|item| !item.is_empty())
}

/// Deserializes a list or a comma-separated string, parsing each item.
pub(crate) fn list<'de, D, T>(deserializer: D) -> Result<Vec<T>, D::Error>
where
    D: Deserializer<'de>,
    T: FromStr,
    T::Err: fmt::Display,
{
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum Written {
        One(String),
        Many(Vec<String>),
    }
    let items = match Written::deserialize(deserializer)? {
        Written::One(text) => split_list(&text).map(str::to_owned).collect(),
        Written::Many(items) => items,
    };
    items.iter().map(|item| item.parse().map_err(serde::de::Error::custom)).collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn sizes_are_read_and_written_in_both_families_of_units() {
        for (text, bytes, shown) in [
            ("1400B", 1400, "1400B"),
            ("20MiB", 20 << 20, "20MiB"),
            ("64 KiB", 64 << 10, "64KiB"),
            ("2GB", 2_000_000_000, "1953125KiB"),
            ("512", 512, "512B"),
            ("0B", 0, "0B"),
        ] {
            let size: ByteSize = text.parse().unwrap();
            assert_eq!(size, ByteSize(bytes), "{text}");
            assert_eq!(size.to_string(), shown);
        }
        for text in ["", "B", "-1B", "1.5MiB", "1TiB", "99999999999GiB", "+1B"] {
            assert!(text.parse::<ByteSize>().is_err(), "{text}");
        }
    }

    #[test]
    fn durations_round_trip_in_one_word() {
        for (text, shown) in [("15s", "15s"), ("1m30s", "1m30s"), ("90s", "1m30s"), ("0s", "0s"), ("200ms", "200ms")] {
            assert_eq!(format_duration(parse_duration(text).unwrap()), shown);
        }
        for (text, shown) in [("1d", "1day"), ("90d", "90days"), ("400d1h", "400days1h")] {
            assert_eq!(format_duration(parse_duration(text).unwrap()), shown);
            assert_eq!(parse_duration(shown), parse_duration(text));
        }
        assert!(parse_duration("15").is_err());
        assert!(parse_duration("fast").is_err());
    }

    #[test]
    fn variable_length_units_are_rejected_with_a_hint() {
        for (text, hint) in [("1M", "`1m`"), ("1h5M", "`1h5m`"), ("1month", "30d"), ("2y", "30d"), ("1year 2d", "30d")]
        {
            assert!(parse_duration(text).unwrap_err().to_string().contains(hint), "{text}: {:?}", parse_duration(text));
        }
    }

    #[test]
    fn a_secret_never_prints_its_text() {
        let secret = Secret::new("hunter2");
        assert_eq!(format!("{secret} {secret:?}"), "******** \"********\"");
        assert_eq!(serde_json::to_string(&secret).unwrap(), "\"********\"");
        assert_eq!(secret.expose(), "hunter2");
        assert_eq!(Secret::default().to_string(), "");
    }
}
