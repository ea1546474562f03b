//! Strict parsing of the `multi_kv_config` section of one runtime file, and merging of several files.

use std::borrow::Cow;
use std::fmt;
use std::path::Path;

use annulus_core::kv::StoreName;
use annulus_core::text::{TextError, read_bytes};
use flate2::read::MultiGzDecoder;
use serde::de::{Deserializer, Error as _, IgnoredAny, MapAccess, Visitor};

use super::extract::{self, Extracted, Scalar, YamlNode};
use super::{MAX_RUNTIME_FILE_BYTES, MultiKvConfig, RuntimeConfig, RuntimeError};
use crate::config::FileError;
use crate::config::text;
use crate::config::text::yaml::{MERGE, boolean_word};

pub(super) const SECTION: &str = "multi_kv_config";

/// The `multi_kv_config` section of one file. Distinguishes an absent key (`None`) from a null one (`Some(None)`).
///
/// Merging needs the difference, because a null in a later file clears an earlier value. A null or absent section
/// clears nothing, since dskit merges it as an empty map.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Document {
    mirror_enabled: Option<Option<bool>>,
    primary: Option<Option<StoreName>>,
}

impl Document {
    pub(super) fn parse(text: &str, file: &Path, custom: &[StoreName]) -> Result<Self, RuntimeError> {
        let found = find(text).map_err(|reason| RuntimeError::Syntax { file: file.to_owned(), reason })?;
        let section = match found.section.as_ref().map(|node| found.follow(node)) {
            None => return Ok(Self::default()),
            Some(YamlNode::Scalar(scalar)) if scalar.is_null() => return Ok(Self::default()),
            Some(list @ YamlNode::List(_)) => return Self::from_map(&found, list, file, custom),
            Some(section) => section,
        };
        let mut document = Self::default();
        for source in found.sources(std::slice::from_ref(section)).into_iter().rev() {
            document.merge(Self::from_map(&found, source, file, custom)?);
        }
        Ok(document)
    }

    /// Reads the keys of the section, or of a map that is merged into it.
    fn from_map(found: &Extracted, node: &YamlNode, file: &Path, custom: &[StoreName]) -> Result<Self, RuntimeError> {
        let syntax = |reason| RuntimeError::Syntax { file: file.to_owned(), reason };
        let wrong = |key: &str, expected: &'static str, got: &YamlNode| RuntimeError::WrongType {
            file: file.to_owned(),
            key: key.to_owned(),
            expected,
            got: describe(got),
        };
        let unknown = |key: String| RuntimeError::UnknownKey { file: file.to_owned(), key };
        let YamlNode::Map(entries) = node else { return Err(wrong(SECTION, "a section with keys under it", node)) };
        let mut document = Self::default();
        for (key, value) in entries {
            let Some(name) = found.name(key) else { return Err(unknown(format!("{SECTION}.{}", describe(key)))) };
            let dotted = format!("{SECTION}.{name}");
            let twice = || syntax(format!("`{dotted}` appears twice; remove one"));
            let value = found.follow(value);
            let scalar = if let YamlNode::Scalar(scalar) = value { Some(scalar) } else { None };
            let nothing = scalar.is_some_and(Scalar::is_null);
            match name {
                MERGE => {}
                "mirror_enabled" if document.mirror_enabled.is_some() => return Err(twice()),
                "mirror_enabled" if nothing => document.mirror_enabled = Some(None),
                "mirror_enabled" => {
                    match scalar.and_then(|scalar| scalar.boolean().or_else(|| boolean_word(&scalar.text))) {
                        Some(on) => document.mirror_enabled = Some(Some(on)),
                        None => return Err(wrong(&dotted, "true or false", value)),
                    }
                }
                "primary" if document.primary.is_some() => return Err(twice()),
                "primary" if nothing => document.primary = Some(None),
                "primary" => match scalar.filter(|scalar| scalar.boolean().is_none() && !scalar.is_number()) {
                    Some(Scalar { text, .. }) if text.is_empty() => document.primary = Some(None),
                    Some(Scalar { text, .. }) => document.primary = Some(Some(store(text, file, custom)?)),
                    None => return Err(wrong(&dotted, "the name of a store", value)),
                },
                _ => return Err(unknown(dotted)),
            }
        }
        Ok(document)
    }

    /// Applies a later file's values on top of this one.
    pub(super) fn merge(&mut self, later: Self) {
        self.mirror_enabled = later.mirror_enabled.or(self.mirror_enabled);
        self.primary = later.primary.or(self.primary);
    }

    pub(super) fn into_config(self) -> RuntimeConfig {
        RuntimeConfig {
            multi_kv_config: MultiKvConfig {
                mirror_enabled: self.mirror_enabled.flatten(),
                primary: self.primary.flatten(),
            },
        }
    }
}

/// Returns the text of a runtime file, which may be compressed with gzip.
pub(super) fn decode<'a>(bytes: &'a [u8], file: &Path) -> Result<Cow<'a, str>, RuntimeError> {
    let syntax = |reason| RuntimeError::Syntax { file: file.to_owned(), reason };
    if !bytes.starts_with(&[0x1f, 0x8b]) {
        return text::decode(bytes).map_err(syntax);
    }
    let bytes = read_bytes(MultiGzDecoder::new(bytes), MAX_RUNTIME_FILE_BYTES).map_err(|error| match error {
        TextError::TooLarge(limit) => RuntimeError::File(FileError::TooLarge { file: file.to_owned(), limit }),
        error => syntax(format!("the gzip data is damaged or incomplete: {error}")),
    })?;
    Ok(Cow::Owned(text::decode(&bytes).map_err(syntax)?.into_owned()))
}

/// Parses the name of a store that can be the primary.
fn store(name: &str, file: &Path, custom: &[StoreName]) -> Result<StoreName, RuntimeError> {
    candidates(custom).find(|store| store.as_str() == name).ok_or_else(|| RuntimeError::UnknownStore {
        file: file.to_owned(),
        name: name.to_owned(),
        known: primaries(custom),
    })
}

/// Returns the stores that can be the primary on a node with the `custom` stores.
pub(super) fn candidates(custom: &[StoreName]) -> impl Iterator<Item = StoreName> {
    [StoreName::MEMBERLIST, StoreName::CONSUL, StoreName::ETCD, StoreName::IN_MEMORY]
        .into_iter()
        .chain(custom.iter().copied())
}

/// Returns the comma-separated names of the [`candidates`].
pub(in crate::config) fn primaries(custom: &[StoreName]) -> String {
    candidates(custom).map(String::from).collect::<Vec<_>>().join(", ")
}

/// Finds the section in a YAML file. As in dskit, text that begins with a brace is tried as JSON first, because JSON
/// may be indented with tabs.
fn find(text: &str) -> Result<Extracted, String> {
    if text.trim_start().starts_with('{')
        && let Ok(section) = Json::read(text)
    {
        let mut found = Extracted::default();
        found.section = section;
        return Ok(found);
    }
    extract::find(text, SECTION)
}

/// Extracts the section from a JSON object and skips the rest without building it.
struct Json;

impl Json {
    fn read(text: &str) -> Result<Option<YamlNode>, serde_json::Error> {
        let mut parser = serde_json::Deserializer::from_str(text);
        let section = parser.deserialize_map(Self)?;
        parser.end()?;
        Ok(section)
    }
}

impl<'de> Visitor<'de> for Json {
    type Value = Option<YamlNode>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object with sections")
    }

    fn visit_map<M: MapAccess<'de>>(self, mut map: M) -> Result<Self::Value, M::Error> {
        let mut section = None;
        while let Some(name) = map.next_key::<String>()? {
            if name != SECTION {
                map.next_value::<IgnoredAny>()?;
            } else if section.replace(from_json(map.next_value()?)).is_some() {
                return Err(M::Error::duplicate_field(SECTION));
            }
        }
        Ok(section)
    }
}

/// Converts a JSON value to a node. As in other JSON readers, the last duplicate key has already replaced earlier ones.
fn from_json(value: serde_json::Value) -> YamlNode {
    use serde_json::Value;
    let scalar = |text: String, plain| YamlNode::Scalar(Scalar { text, plain });
    match value {
        Value::Null => scalar(String::new(), true),
        Value::Bool(on) => scalar(on.to_string(), true),
        Value::Number(number) => scalar(number.to_string(), true),
        Value::String(text) => scalar(text, false),
        Value::Array(items) => YamlNode::List(items.into_iter().map(from_json).collect()),
        Value::Object(entries) => {
            let entry = |(key, value)| (scalar(key, false), from_json(value));
            YamlNode::Map(entries.into_iter().map(entry).collect())
        }
    }
}

fn describe(value: &YamlNode) -> String {
    match value {
        YamlNode::Scalar(scalar) if scalar.is_null() => "empty".to_owned(),
        YamlNode::Scalar(scalar) if scalar.boolean().is_some() || scalar.is_number() => scalar.text.clone(),
        YamlNode::Scalar(scalar) => format!("the string {:?}", scalar.text.chars().take(60).collect::<String>()),
        YamlNode::Map(_) => "a section".to_owned(),
        YamlNode::List(_) => "a list".to_owned(),
        YamlNode::Alias(_) | YamlNode::Foreign => {
            "a value with an unsupported YAML tag or too many levels of aliases".to_owned()
        }
    }
}
