//! One source of configuration values, checked against the table of keys.
//!
//! A layer is normalised: every value has the type that its key expects, and records its origin. Errors can therefore
//! name the file or variable, and merging layers cannot fail.

use std::net::IpAddr;

use ::config::{Map, Source, Value, ValueKind};

use crate::config::error::{ConfigError, Origin};
use crate::config::schema::{self, Kind};
use crate::config::text::yaml::boolean_word;
use crate::config::text::{TopLevel, hidden};
use crate::config::units::{ByteSize, parse_duration, split_list, unit_hint};
use crate::config::validate::placeholders;
use crate::config::{StoreName, dskit, interfaces, masking, store_names};

/// Upper bound on ring indexes in environment variables and `--set`.
const MAX_RINGS: usize = 64;

/// The names of the custom stores that a configuration source may select. `None` allows any name, which is then checked
/// when the node starts.
pub(crate) type CustomStores<'a> = Option<&'a [StoreName]>;

/// Checked values by dotted key. Later layers override earlier ones.
#[derive(Clone, Debug)]
pub(crate) struct ConfigLayer {
    values: Map<String, Value>,
}

impl Source for ConfigLayer {
    fn clone_into_box(&self) -> Box<dyn Source + Send + Sync> {
        Box::new(self.clone())
    }

    fn collect(&self) -> Result<Map<String, Value>, ::config::ConfigError> {
        Ok(self.values.clone())
    }
}

impl ConfigLayer {
    /// Returns the value of a key outside the lists of rings.
    pub(super) fn get(&self, key: &str) -> Option<&Value> {
        self.values.get(key)
    }

    /// Creates a layer from a parsed file. Each value records `mark` as its origin.
    pub(crate) fn from_table(
        table: &TopLevel,
        origin: &Origin,
        mark: &str,
        custom: CustomStores<'_>,
    ) -> Result<Self, ConfigError> {
        let mut values = Map::new();
        Walk { origin, mark, written: ValueSyntax::Typed, custom }.section("", "", table, &mut |key, value| {
            values.insert(key, value);
        })?;
        Ok(Self { values })
    }

    /// Creates a layer from one string value, given by the environment or `--set`.
    pub(crate) fn from_text(
        key: &str,
        text: &str,
        origin: &Origin,
        mark: &str,
        custom: CustomStores<'_>,
    ) -> Result<Self, ConfigError> {
        let key = with_brackets(key, origin)?;
        let schema_key = without_index(&key);
        let walk = Walk { origin, mark, written: ValueSyntax::Text, custom };
        let Some(found) = schema::find(&schema_key) else {
            if schema::LISTS.contains(&schema_key.as_str()) || schema::is_section(&schema_key) {
                let expected = "a section (set one of its keys instead)".to_owned();
                return Err(ConfigError::WrongType {
                    key,
                    expected,
                    got: "a string".to_owned(),
                    origin: origin.clone(),
                });
            }
            return Err(walk.unknown_key(&key, &schema_key));
        };
        let value = Value::new(None, text);
        let values = walk.value(&key, found.kind, &value)?.map(|value| (key, value)).into_iter().collect();
        Ok(Self { values })
    }
}

/// Normalises `rings.0.name` to `rings[0].name`. Other keys are unchanged.
fn with_brackets(key: &str, origin: &Origin) -> Result<String, ConfigError> {
    let below = |list: &'static str| Some((list, key.strip_prefix(list)?.strip_prefix(['.', '['])?));
    let Some((list, rest)) = schema::LISTS.into_iter().find_map(below) else {
        return Ok(key.to_owned());
    };
    let (index, rest) = rest.split_once('.').unwrap_or((rest, ""));
    let index = index.trim_end_matches(']');
    match index.parse::<usize>() {
        Ok(index) if index < MAX_RINGS => Ok(format!("{list}[{index}].{rest}")),
        _ => Err(ConfigError::UnknownKey {
            origin: origin.clone(),
            key: key.to_owned(),
            suggestion: Some(format!("{list}.0.{rest}")),
        }),
    }
}

/// Converts `rings[3].name` to `rings[].name`, the form used in the table of keys.
fn without_index(key: &str) -> String {
    match (key.find('['), key.find(']')) {
        (Some(open), Some(close)) if open < close => {
            format!("{}[]{}", key.get(..open).unwrap_or_default(), key.get(close + 1..).unwrap_or_default())
        }
        _ => key.to_owned(),
    }
}

/// Whether values are typed, as in a file, or all strings.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ValueSyntax {
    Typed,
    Text,
}

struct Walk<'a> {
    origin: &'a Origin,
    mark: &'a str,
    written: ValueSyntax,
    custom: CustomStores<'a>,
}

impl Walk<'_> {
    /// Visits a section. `shown` is its name with indexes, such as `rings[0]`. `path` is its name in the table of keys,
    /// such as `rings[]`.
    fn section(
        &self,
        shown: &str,
        path: &str,
        table: &TopLevel,
        put: &mut dyn FnMut(String, Value),
    ) -> Result<(), ConfigError> {
        let mut names: Vec<&String> = table.keys().collect();
        // Sort the unordered map, so that errors are deterministic.
        names.sort_unstable();
        // As in other programs, `x-…` keys are ignored. Users put YAML anchors there.
        for name in names.into_iter().filter(|name| !name.starts_with("x-")) {
            let Some(value) = table.get(name) else { continue };
            let name = &masking::name(name);
            if let Some(error) = self.split_secret(path, name, value, table) {
                return Err(error);
            }
            let shown = join(shown, name);
            let path = join(path, name);
            // A quoted "a.b" is a single name, and no valid name contains a dot.
            let found = if name.contains(['.', '[']) { None } else { schema::find(&path) };
            if let Some(key) = found {
                if let Some(value) = self.value(&shown, key.kind, value)? {
                    put(shown, value);
                }
            } else if schema::LISTS.contains(&path.as_str()) {
                if let Some(rings) = self.rings(&path, value)? {
                    put(shown, rings);
                }
            } else if schema::is_section(&path) && !name.contains(['.', '[']) {
                match &value.kind {
                    ValueKind::Table(inner) => self.section(&shown, &path, inner, put)?,
                    ValueKind::Nil => {}
                    _ => return Err(self.not_a_section(&shown, "a section with keys under it", value)),
                }
            } else if let (true, Some((section, key))) = (schema::find(&path).is_some(), name.split_once('.')) {
                // The key is valid but written in dotted form, such as `node.id: x`. A file must use nested sections.
                let suggestion = Some(format!("{section}: {{ {key}: … }}"));
                return Err(ConfigError::UnknownKey { origin: self.origin.clone(), key: shown, suggestion });
            } else {
                return Err(self.unknown_key(&shown, &path));
            }
        }
        Ok(())
    }

    /// Checks a list of rings. It replaces an earlier layer's list entirely.
    fn rings(&self, list: &str, value: &Value) -> Result<Option<Value>, ConfigError> {
        let items = match &value.kind {
            ValueKind::Array(items) => items,
            ValueKind::Nil => return Ok(None),
            _ => return Err(self.not_a_section(list, "a list of rings", value)),
        };
        let mut rings = Vec::with_capacity(items.len());
        for (index, item) in items.iter().enumerate() {
            let shown = format!("{list}[{index}]");
            let ValueKind::Table(table) = &item.kind else {
                return Err(self.not_a_section(&shown, "a ring with keys under it", item));
            };
            let mut ring = Map::new();
            self.section(&shown, &format!("{list}[]"), table, &mut |key, value| {
                let name = key.rsplit('.').next().unwrap_or_default().to_owned();
                ring.insert(name, value);
            })?;
            rings.push(self.with_origin(ValueKind::Table(ring)));
        }
        Ok(Some(self.with_origin(ValueKind::Array(rings))))
    }

    fn with_origin(&self, kind: ValueKind) -> Value {
        Value::new(Some(&self.mark.to_owned()), kind)
    }

    fn wrong_type(&self, key: &str, expected: &str, got: &Value, secret: bool) -> ConfigError {
        ConfigError::WrongType {
            key: key.to_owned(),
            expected: expected.to_owned(),
            got: describe(got, secret),
            origin: self.origin.clone(),
        }
    }

    /// Like [`wrong_type`](Self::wrong_type). A section whose only key lacks the space after its colon is a string.
    fn not_a_section(&self, key: &str, expected: &str, got: &Value) -> ConfigError {
        let ValueKind::String(text) = &got.kind else { return self.wrong_type(key, expected, got, false) };
        let shown = masking::name(&masking::value(text));
        if shown == *text || hidden::describe_first(text).is_some() || placeholders::placeholder(text) == Some(text) {
            return self.wrong_type(key, expected, got, false);
        }
        self.wrong_type(key, &format!("{expected}, each written as `key: value`"), &Value::new(None, shown), false)
    }

    /// Returns an error if `name` may be the rest of a secret. Between braces, YAML ends an unquoted value at a comma,
    /// and reads the rest as a key without a value.
    fn split_secret(&self, section: &str, name: &str, value: &Value, table: &TopLevel) -> Option<ConfigError> {
        let path = join(section, name);
        let is_known = || schema::find(&path).is_some() || schema::is_section(&path) || dskit::instead(&path).is_some();
        if !matches!(value.kind, ValueKind::Nil) || is_known() {
            return None;
        }
        let keys = table.keys().map(|sibling| join(section, sibling));
        let secret = keys.filter(|key| schema::find(key).is_some_and(|key| key.kind.is_secret())).min()?;
        suggest(&path).is_none().then(|| ConfigError::WrongType {
            key: section.to_owned(),
            expected: format!("a section of known keys (if `{secret}` contains a comma, put it in quotes)"),
            got: "a section with an unknown key that has no value".to_owned(),
            origin: self.origin.clone(),
        })
    }

    fn unknown_key(&self, shown: &str, path: &str) -> ConfigError {
        if let Some(instead) = dskit::instead(path) {
            return ConfigError::OtherName { origin: self.origin.clone(), key: shown.to_owned(), instead };
        }
        ConfigError::UnknownKey { origin: self.origin.clone(), key: shown.to_owned(), suggestion: suggest(path) }
    }

    /// Returns the value normalised for its kind, or `None` if it is unset.
    fn value(&self, key: &str, kind: Kind, value: &Value) -> Result<Option<Value>, ConfigError> {
        let text = match &value.kind {
            ValueKind::Nil => return Ok(None),
            ValueKind::String(text) => Some(text.as_str()),
            _ => None,
        };
        // An empty variable such as `ANNULUS__MEMBERLIST__PROBE_INTERVAL=` sets nothing. For strings and lists, empty
        // is a valid value.
        let may_be_empty = matches!(
            kind,
            Kind::Text
                | Kind::Secret
                | Kind::TextList
                | Kind::IntegerList(_)
                | Kind::AddressList
                | Kind::SecretList
                | Kind::Choice(_)
                | Kind::Store
        );
        if self.written == ValueSyntax::Text && text == Some("") && !may_be_empty {
            return Ok(None);
        }
        let expected = kind.describe();
        let wrong = || self.wrong_type(key, &expected, value, kind.is_secret());
        let word = || text.map(|text| text.trim().to_ascii_lowercase());
        let made = match kind {
            Kind::Bool => ValueKind::Boolean(boolean(value).ok_or_else(wrong)?),
            Kind::Integer(low, high) => {
                let number = integer(value).filter(|n| (low..=high).contains(n)).ok_or_else(wrong)?;
                ValueKind::U64(number)
            }
            Kind::Number => ValueKind::Float(number(value).filter(|n| n.is_finite()).ok_or_else(wrong)?),
            Kind::Duration => {
                // A plain 0 needs no unit.
                let text = if matches!(value.kind, ValueKind::I64(0)) { Some("0s") } else { text };
                let text = text.ok_or_else(wrong)?;
                if parse_duration(text).is_err() {
                    let hint = unit_hint(text).map(|hint| format!(" ({hint})")).unwrap_or_default();
                    return Err(self.wrong_type(key, &format!("{expected}{hint}"), value, false));
                }
                ValueKind::String(text.to_owned())
            }
            Kind::Size => {
                let plain = integer(value).map(ByteSize);
                let size = plain.or_else(|| text.and_then(|text| text.parse().ok())).ok_or_else(wrong)?;
                ValueKind::String(size.to_string())
            }
            Kind::Text | Kind::Secret => {
                // A value may have been parsed as a number, like an unquoted `id: ${HOSTNAME}` on a host named 1234.
                // Advise quoting it.
                let in_quotes = || self.wrong_type(key, &format!("{expected} in quotes"), value, kind.is_secret());
                ValueKind::String(text.ok_or_else(in_quotes)?.to_owned())
            }
            Kind::Choice(words) => {
                ValueKind::String(word().filter(|word| words.contains(&word.as_str())).ok_or_else(wrong)?)
            }
            Kind::Store => {
                let is_known = |name: &StoreName| !name.is_custom() || self.custom.is_none_or(|all| all.contains(name));
                let Some(name) = word().and_then(|word| word.parse().ok()).filter(is_known) else {
                    let expected = store_names::expected(text.unwrap_or_default(), self.custom.unwrap_or_default());
                    return Err(self.wrong_type(key, &expected, value, false));
                };
                ValueKind::String(name.to_string())
            }
            Kind::IntegerList(most) => {
                let number = |item: &Value| {
                    integer(item)
                        .filter(|number| *number <= most)
                        .map(|number| self.with_origin(ValueKind::U64(number)))
                };
                let numbers = self.list(value).and_then(|items| items.iter().map(number).collect::<Option<_>>());
                ValueKind::Array(numbers.ok_or_else(wrong)?)
            }
            Kind::AddressList => {
                let items = self.list(value).ok_or_else(wrong)?;
                let addresses = items.iter().enumerate().map(|(index, item)| {
                    let text = if let ValueKind::String(text) = &item.kind { Some(text) } else { None };
                    // Accept an interface name as well as an address.
                    let ip = text.and_then(|text| {
                        text.parse::<IpAddr>()
                            .ok()
                            .or_else(|| interfaces::address(std::slice::from_ref(text), false).ok())
                    });
                    let expected = "an IP address, or an interface of this machine";
                    let ip = ip.ok_or_else(|| self.wrong_type(&format!("{key}[{index}]"), expected, item, false))?;
                    Ok(self.with_origin(ValueKind::String(ip.to_string())))
                });
                ValueKind::Array(addresses.collect::<Result<_, _>>()?)
            }
            Kind::TextList | Kind::SecretList => {
                let items = self.list(value).ok_or_else(wrong)?;
                if let Some(index) = items.iter().position(|item| !matches!(item.kind, ValueKind::String(_))) {
                    return Err(self.wrong_type(
                        &format!("{key}[{index}]"),
                        "a string in quotes",
                        &items[index],
                        kind.is_secret(),
                    ));
                }
                ValueKind::Array(items)
            }
        };
        Ok(Some(self.with_origin(made)))
    }

    /// Returns the unchecked items of a list or a comma-separated string.
    fn list(&self, value: &Value) -> Option<Vec<Value>> {
        match &value.kind {
            ValueKind::String(text) => {
                Some(split_list(text).map(|item| self.with_origin(ValueKind::String(item.to_owned()))).collect())
            }
            ValueKind::Array(items) => Some(items.iter().map(|item| self.with_origin(item.kind.clone())).collect()),
            _ => None,
        }
    }
}

fn boolean(value: &Value) -> Option<bool> {
    match &value.kind {
        ValueKind::Boolean(value) => Some(*value),
        ValueKind::String(text) => {
            let word = text.trim().to_ascii_lowercase();
            word.parse().ok().or_else(|| boolean_word(&word))
        }
        _ => None,
    }
}

fn integer(value: &Value) -> Option<u64> {
    // Helm writes integers from a million upwards as floats, such as `1.048576e+06`. Smaller floats are rejected,
    // because `1.000` may mean a thousand.
    let large = |float: f64| ((1e6..1e15).contains(&float) && float.fract() == 0.0).then_some(float as u64);
    match &value.kind {
        ValueKind::I64(number) => u64::try_from(*number).ok(),
        ValueKind::U64(number) => Some(*number),
        ValueKind::Float(number) => large(*number),
        ValueKind::String(text) => text.trim().parse().ok().or_else(|| large(text.trim().parse().ok()?)),
        _ => None,
    }
}

fn number(value: &Value) -> Option<f64> {
    match &value.kind {
        ValueKind::Float(number) => Some(*number),
        ValueKind::String(text) => text.trim().parse().ok(),
        // Convert through `u32`, which `f64` represents exactly. No rate limit comes near 2³².
        _ => integer(value).and_then(|n| u32::try_from(n).ok()).map(f64::from),
    }
}

pub(super) fn join(section: &str, name: &str) -> String {
    if section.is_empty() { name.to_owned() } else { format!("{section}.{name}") }
}

/// Describes a value for an error message. Truncates long strings and hides secrets.
fn describe(value: &Value, secret: bool) -> String {
    match &value.kind {
        ValueKind::Nil => "empty".to_owned(),
        ValueKind::Table(_) => "a section".to_owned(),
        ValueKind::Array(_) => "a list".to_owned(),
        _ if secret => "a value of another type".to_owned(),
        ValueKind::String(text) => {
            // Such a character can turn `password: secret` into one string, so the text is not shown.
            if let Some(character) = hidden::describe_first(text) {
                return format!("a string with {character}");
            }
            let unexpanded = if placeholders::placeholder(text).is_some() { ", an unexpanded placeholder" } else { "" };
            format!("the string {:?}{unexpanded}", masking::value(text).chars().take(60).collect::<String>())
        }
        ValueKind::Boolean(value) => value.to_string(),
        ValueKind::Float(value) => format!("the number {value:?}"),
        other => format!("the number {other}"),
    }
}

/// Returns the valid key that was most likely intended.
fn suggest(path: &str) -> Option<String> {
    let (section, name) = path.rsplit_once('.').unwrap_or(("", path));
    let near = |candidate: &str| {
        let distance = edit_distance(name, candidate);
        (distance <= 2.max(candidate.len() / 3)).then_some(distance)
    };
    let sibling = schema::children(section)
        .into_iter()
        .filter_map(|candidate| near(candidate).map(|distance| (distance, join(section, candidate))))
        .min();
    // The name may be correct but in the wrong section.
    let elsewhere =
        || schema::KEYS.iter().find(|key| key.path.rsplit('.').next() == Some(name)).map(|key| key.path.clone());
    sibling.map(|(_, key)| key).or_else(elsewhere)
}

/// Returns the Levenshtein distance between two short names.
pub(crate) fn edit_distance(a: &str, b: &str) -> usize {
    // A name this long is not a misspelled key, so skip the quadratic loop.
    if a.len() > 64 {
        return usize::MAX;
    }
    let mut row: Vec<usize> = (0..=b.chars().count()).collect();
    for (i, ca) in a.chars().enumerate() {
        let mut diagonal = i;
        let mut left = i + 1;
        if let Some(first) = row.first_mut() {
            *first = left;
        }
        for (cell, cb) in row.iter_mut().skip(1).zip(b.chars()) {
            let replaced = diagonal + usize::from(ca != cb);
            diagonal = *cell;
            left = replaced.min(diagonal + 1).min(left + 1);
            *cell = left;
        }
    }
    row.last().copied().unwrap_or(usize::MAX)
}
