//! Merges layers into a [`Config`]. In increasing precedence: defaults, presets, files, environment, `--set`.

pub(super) mod erased;
pub(crate) mod expand_env;
mod ignored;
pub(super) mod layer;

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fmt;
use std::path::{Path, PathBuf};

use ::config::{FileFormat, Value, ValueKind};
use serde::de::Error as _;
use serde::{Deserialize as _, Deserializer, Serialize};

use self::erased::Protections;
use self::expand_env::Variables;
use self::layer::{ConfigLayer, CustomStores};
use super::choices::{Choices, is_recorded};
use super::error::{ConfigError, ConfigProblem, FileError, Origin};
use super::text;
use super::validate::{self, duplicates};
use super::yaml_writer::{self, Line};
use super::{Config, StoreName, masking, schema};

/// Prefix of the environment variables. `__` also separates sections from keys.
const PREFIX: &str = "ANNULUS__";

/// Warnings that cannot be derived from the loaded settings.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SourceWarnings {
    /// Doubtful syntax, such as a repeated JSON key.
    pub(crate) syntax: Vec<ConfigProblem>,
    /// Input that sets nothing. That can be intended, so it does not make a node unhealthy.
    pub(crate) ignored: Vec<ConfigProblem>,
    /// Protective settings that an empty value has erased. They are errors unless the application supplies them later.
    pub(crate) erased: Vec<ConfigProblem>,
}

/// Loads a [`Config`] from several sources. Created by [`Config::loader`].
///
/// Regardless of call order, the environment overrides files, and `--set` overrides both. A later file or `--set`
/// overrides an earlier one. Lists are replaced, not appended to. An empty value (`key:`) sets nothing, and causes a
/// [warning](Config::warnings) if a default applies instead. An empty string or list does override. If it erases
/// a secret or another protective setting, a node refuses to start until the application has supplied the value.
///
/// Values in the environment and in `--set` are strings. Lists are comma-separated, and rings are addressed by index:
/// `ANNULUS__RINGS__0__REPLICATION_FACTOR=2` or `--set rings.0.replication_factor=2`.
#[derive(Clone, Default)]
#[must_use = "a loader does nothing until `load` is called"]
pub struct Loader {
    presets: Vec<String>,
    files: Vec<PathBuf>,
    environment: Vec<(OsString, OsString)>,
    sets: Vec<String>,
    expand: Option<Variables>,
    custom_stores: Vec<String>,
}

/// Omits variables and assignments, which may contain secrets.
impl fmt::Debug for Loader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Loader").field("files", &self.files).finish_non_exhaustive()
    }
}

/// A loaded configuration with the origin of each value.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Loaded {
    /// The validated configuration.
    pub config: Config,
    /// The origin of every key, by its dotted name (`memberlist.bind_port`, `rings[0].name`).
    pub origins: BTreeMap<String, Origin>,
}

/// One line of `annulus config print`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Row {
    /// The dotted key.
    pub key: String,
    /// The value as JSON, with secrets masked. `null` if the profile supplies it.
    pub value: serde_json::Value,
    /// The source of the value.
    pub origin: Origin,
}

impl Loader {
    /// Adds an application default in the form `section.key=value`. All other sources override it.
    pub fn preset(mut self, assignment: impl Into<String>) -> Self {
        self.presets.push(assignment.into());
        self
    }

    /// Adds a file. Its extension determines the format.
    pub fn file(mut self, path: impl AsRef<Path>) -> Self {
        self.files.push(path.as_ref().to_owned());
        self
    }

    /// Adds this process's `ANNULUS__SECTION__KEY` environment variables, and Consul's variables if
    /// [`use_environment`](super::ConsulConfig::use_environment) is set.
    pub fn environment(self) -> Self {
        self.environment_from(std::env::vars_os())
    }

    /// Adds the given variables as if they were environment variables, for example in tests.
    pub fn environment_from<K, V>(mut self, variables: impl IntoIterator<Item = (K, V)>) -> Self
    where
        K: Into<OsString>,
        V: Into<OsString>,
    {
        self.environment.extend(variables.into_iter().map(|(name, value)| (name.into(), value.into())));
        self
    }

    /// Expands `${NAME}` and `${NAME:-default}` in files from this process's environment, like `-config.expand-env` in
    /// Mimir, Loki and Tempo. Without this, placeholders in names, addresses and paths are rejected.
    ///
    /// An unset variable without a default is an error. On Linux, `HOSTNAME` is available even if the shell did not
    /// export it.
    pub fn expand_env(mut self) -> Self {
        self.expand.get_or_insert_default().extend_from(Variables::from_process());
        self
    }

    /// Like [`expand_env`](Self::expand_env), but uses the given variables.
    pub fn expand_env_from<K, V>(mut self, variables: impl IntoIterator<Item = (K, V)>) -> Self
    where
        K: Into<String>,
        V: Into<String>,
    {
        let variables = variables.into_iter().map(|(name, value)| (name.into(), value.into()));
        self.expand.get_or_insert_default().extend(variables);
        self
    }

    /// Accepts these names of custom stores in `kv.store` and `kv.multi`, besides the built-in ones. Register the stores
    /// with [`NodeBuilder::backend`](crate::NodeBuilder::backend).
    pub fn custom_stores<I: IntoIterator<Item: Into<String>>>(mut self, names: I) -> Self {
        self.custom_stores.extend(names.into_iter().map(Into::into));
        self
    }

    /// Adds an override in the form `section.key=value`, like `--set`.
    pub fn set(mut self, assignment: impl Into<String>) -> Self {
        self.sets.push(assignment.into());
        self
    }

    /// Reads, merges and validates all sources.
    ///
    /// # Errors
    ///
    /// Returns the first invalid file, key or value. If all are well formed, returns every validation problem.
    pub fn load(self) -> Result<Loaded, ConfigError> {
        let mut sources = Sources::default();
        let mut warnings = Vec::new();
        let custom: Result<Vec<StoreName>, _> = self.custom_stores.iter().map(|name| name.parse()).collect();
        let custom = custom.map_err(|error| invalid("Loader::custom_stores", format!("has an {error}")))?;
        let custom = Some(&custom[..]);
        for assignment in &self.presets {
            sources.assign(Origin::Default, assignment, custom)?;
        }
        // The variables that no file refers to.
        let mut unused: BTreeSet<&str> = self.environment.iter().filter_map(|(name, _)| name.to_str()).collect();
        for path in &self.files {
            let format = format_of(path)?;
            let bytes = read_file(path)?;
            let table = parse_text(&bytes, format, path, self.expand.as_ref(), &mut warnings)?;
            sources.add_table(Origin::File(path.clone()), &table, custom)?;
            let text = text::decode(&bytes).unwrap_or_default();
            unused.retain(|name| !expand_env::refers_to(&text, name));
            let marked = self.expand.as_ref().and_then(|variables| variables.mark_empty(&text, erased::MARKER));
            let Some(marked) = marked.and_then(|text| text::parse(&text, format, &mut Vec::new()).ok()) else {
                continue;
            };
            // Without quotes, an empty variable leaves no value, which would keep the earlier one.
            for key in sources.protections.record_placeholders(&marked, &table) {
                sources.add(Origin::File(path.clone()), |origin, mark| {
                    ConfigLayer::from_text(key, "", origin, mark, custom)
                })?;
            }
        }
        for Variable { name, key, value } in variables(&self.environment)? {
            sources.add(Origin::Environment(name), |origin, mark| {
                ConfigLayer::from_text(&key, &value, origin, mark, custom)
            })?;
        }
        for assignment in &self.sets {
            sources.assign(Origin::Set, assignment, custom)?;
        }
        let mut loaded = sources.merge()?;
        let lookup = |name: &str| self.environment.iter().rfind(|(set, _)| set == name).map(|(_, value)| value.clone());
        for variable in super::consul_environment::apply(&mut loaded.config.kv, lookup)? {
            loaded.origins.insert(variable.key.to_owned(), Origin::Environment(variable.name.to_owned()));
        }
        let mut ignored = ignored::empty_values(&loaded, &sources.empty);
        ignored.extend(unused.iter().filter_map(|name| ignored::misnamed_variable(&loaded, name)));
        let mut erased = sources.protections.problems(&loaded);
        let mut problems = validate::problems(&loaded.config);
        if !problems.is_empty() {
            // A warning about an invalid key probably names the cause.
            warnings.append(&mut ignored);
            warnings.append(&mut erased);
            warnings.retain(|warning| problems.iter().any(|problem| problem.key == warning.key));
            problems.append(&mut warnings);
            return Err(ConfigError::Invalid(problems));
        }
        loaded.config.source_warnings = SourceWarnings { syntax: warnings, ignored, erased };
        let own: Vec<ConfigProblem> =
            self.files.iter().flat_map(|file| duplicates::config_file_conflicts(&loaded.config, file)).collect();
        if own.is_empty() { Ok(loaded) } else { Err(ConfigError::Invalid(own)) }
    }
}

/// Deserializes a [`Config`] nested in the host application's configuration. Use it with serde's `deserialize_with`.
///
/// Errors are as detailed as those of [`Config::load`]: they name the key and its accepted values, or suggest a key.
///
/// ```
/// #[derive(serde::Deserialize)]
/// struct Settings {
///     #[serde(deserialize_with = "annulus::config::nested")]
///     ring: annulus::Config,
/// }
///
/// let text = r#"{ "ring": { "memberlist": { "bind_prot": 7946 } } }"#;
/// let error = serde_json::from_str::<Settings>(text).err().expect("there is no such key").to_string();
/// assert!(error.contains("did you mean `memberlist.bind_port`?"), "{error}");
/// ```
///
/// Put the settings under a key of their own. `#[serde(flatten)]` does not work, because Annulus rejects unknown
/// keys to catch typos.
///
/// # Errors
/// Returns the first invalid key or value. Combinations are checked by [`Config::validate`] and when the node starts.
/// Any valid name is accepted as a custom store; the node fails to start if that store is not registered.
pub fn nested<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Config, D::Error> {
    let table = text::TopLevel::deserialize(deserializer)?;
    let mut sources = Sources::default();
    sources.add_table(Origin::Host, &table, None).map_err(D::Error::custom)?;
    let mut loaded = sources.merge().map_err(D::Error::custom)?;
    loaded.config.source_warnings.ignored = ignored::empty_values(&loaded, &sources.empty);
    Ok(loaded.config)
}

/// The layers in order of precedence, and their origins. Values refer to an origin by index.
#[derive(Default)]
struct Sources {
    origins: Vec<Origin>,
    /// The keys that a source lists without a value.
    empty: BTreeMap<String, Origin>,
    protections: Protections,
    builder: ::config::ConfigBuilder<::config::builder::DefaultState>,
}

impl Sources {
    fn add(
        &mut self,
        origin: Origin,
        make: impl FnOnce(&Origin, &str) -> Result<ConfigLayer, ConfigError>,
    ) -> Result<(), ConfigError> {
        let layer = make(&origin, &self.origins.len().to_string())?;
        self.protections.record(&layer, &origin);
        self.origins.push(origin);
        self.builder = std::mem::take(&mut self.builder).add_source(layer);
        Ok(())
    }

    /// Adds a parsed file.
    fn add_table(
        &mut self,
        origin: Origin,
        table: &text::TopLevel,
        custom: CustomStores<'_>,
    ) -> Result<(), ConfigError> {
        self.add(origin.clone(), |origin, mark| ConfigLayer::from_table(table, origin, mark, custom))?;
        self.empty.extend(ignored::empty_keys("", table).into_iter().map(|key| (key, origin.clone())));
        Ok(())
    }

    /// Adds one `section.key=value`.
    fn assign(&mut self, origin: Origin, assignment: &str, custom: CustomStores<'_>) -> Result<(), ConfigError> {
        let bad = || ConfigError::BadSet { argument: masking::name(assignment.split('=').next().unwrap_or("")) };
        let (key, value) = assignment.split_once('=').filter(|(key, _)| !key.trim().is_empty()).ok_or_else(bad)?;
        self.add(origin, |origin, mark| ConfigLayer::from_text(&masking::name(key.trim()), value, origin, mark, custom))
    }

    fn merge(&self) -> Result<Loaded, ConfigError> {
        // Each layer has already been checked, so an error here is a bug and has no source location.
        let impossible = |e: ::config::ConfigError| {
            invalid("configuration", format!("cannot be assembled: {e}; please report this"))
        };
        let tree = self.builder.build_cloned().map_err(impossible)?.cache;
        check_ring_indexes(&tree)?;
        let mut config: Config = tree.clone().try_deserialize().map_err(impossible)?;
        // `[${POD_IP}]:9095` works for both address families, but only an IPv6 address keeps its brackets.
        if let Some((host, port)) = config.node.address.strip_prefix('[').and_then(|rest| rest.split_once("]:"))
            && !host.contains(':')
        {
            config.node.address = format!("{host}:{port}");
        }
        let mut origins = BTreeMap::new();
        for (key, _) in leaves(&config) {
            let origin = origin_of(&tree, &key).and_then(|mark| mark.parse::<usize>().ok());
            let origin = origin.and_then(|index| self.origins.get(index)).unwrap_or(&Origin::Default);
            origins.insert(key, origin.clone());
        }
        config.choices = Choices::of(&origins);
        Ok(Loaded { config, origins })
    }
}

impl Loaded {
    /// Returns every key with its value and origin, in the order of the reference.
    #[doc(hidden)]
    #[must_use]
    pub fn rows(&self) -> Vec<Row> {
        leaves(&self.config)
            .into_iter()
            .map(|(key, value)| Row { origin: self.origins.get(&key).cloned().unwrap_or(Origin::Default), key, value })
            .collect()
    }

    /// Returns the effective configuration as YAML, with each value's origin in a comment and secrets masked.
    ///
    /// A default that would count as a decision if it were written in a file is commented out.
    #[must_use]
    pub fn to_yaml(&self) -> String {
        let rows = self.rows();
        let values: Vec<_> = rows.iter().map(|row| row.value.to_string()).collect();
        let origins: Vec<_> = rows.iter().map(|row| row.origin.to_string()).collect();
        yaml_writer::yaml(rows.iter().zip(&values).zip(&origins).map(|((row, value), origin)| {
            match row.origin == Origin::Default && is_recorded(&row.key) {
                true => Line::Inactive(&row.key, value, origin),
                false => Line::Key(&row.key, value, origin),
            }
        }))
    }
}

/// Loads and validates a YAML string as if it were the content of `file`.
pub fn check_text(text: &str, file: &Path, expand: Option<&Variables>) -> Result<Loaded, ConfigError> {
    let table = parse_text(text.as_bytes(), FileFormat::Yaml, file, expand, &mut Vec::new())?;
    let mut sources = Sources::default();
    sources.add_table(Origin::File(file.to_owned()), &table, Some(&[]))?;
    let loaded = sources.merge()?;
    loaded.config.validate()?;
    Ok(loaded)
}

fn invalid(key: &str, reason: String) -> ConfigError {
    ConfigError::Invalid(vec![ConfigProblem { key: key.to_owned(), reason }])
}

/// Reads a configuration file.
pub fn read_file(path: &Path) -> Result<Vec<u8>, ConfigError> {
    text::read(path, text::MAX_FILE_BYTES).map_err(ConfigError::File)
}

fn format_of(path: &Path) -> Result<FileFormat, ConfigError> {
    let extension = path.extension().and_then(|e| e.to_str()).unwrap_or_default().to_ascii_lowercase();
    match extension.as_str() {
        "yaml" | "yml" => Ok(FileFormat::Yaml),
        "toml" => Ok(FileFormat::Toml),
        "json" => Ok(FileFormat::Json),
        _ => Err(ConfigError::Format { file: path.to_owned() }),
    }
}

/// Parses a file's content, first expanding variables if `expand` is given.
pub(super) fn parse_text(
    bytes: &[u8],
    format: FileFormat,
    file: &Path,
    expand: Option<&Variables>,
    warnings: &mut Vec<ConfigProblem>,
) -> Result<text::TopLevel, ConfigError> {
    let syntax = |reason| ConfigError::Syntax { file: file.to_owned(), reason };
    let text = text::decode(bytes).map_err(syntax)?;
    let Some(variables) = expand else { return text::parse(&text, format, warnings).map_err(syntax) };
    let expanded = variables.expand(&text).map_err(syntax)?;
    if expanded.len() as u64 > text::MAX_FILE_BYTES {
        return Err(ConfigError::File(FileError::TooLarge { file: file.to_owned(), limit: text::MAX_FILE_BYTES }));
    }
    let parses = |text: &str| text::parse(text, format, &mut Vec::new()).is_ok();
    text::parse(&expanded, format, warnings)
        .map_err(|reason| syntax(variables.find_breaking_variable(&text, parses).unwrap_or(reason)))
}

/// An environment variable that overrides a setting.
struct Variable {
    name: String,
    /// The setting's dotted key.
    key: String,
    value: String,
}

/// Returns the `ANNULUS__` variables, sorted by name.
fn variables(environment: &[(OsString, OsString)]) -> Result<Vec<Variable>, ConfigError> {
    let mut found = BTreeMap::new();
    for (name, value) in environment {
        let Some(name) = name.to_str().map(masking::name) else { continue };
        let Some(rest) = name.get(PREFIX.len()..).filter(|_| name.as_bytes().starts_with(PREFIX.as_bytes())) else {
            continue;
        };
        let key = rest.to_ascii_lowercase().replace("__", ".");
        let Some(value) = value.to_str() else {
            let expected = "a UTF-8 string".to_owned();
            let got = "not UTF-8".to_owned();
            return Err(ConfigError::WrongType { key, expected, got, origin: Origin::Environment(name) });
        };
        found.insert(name.clone(), Variable { name, key, value: value.to_owned() });
    }
    Ok(found.into_values().collect())
}

/// Rejects gaps in ring indexes, such as `rings.2.name` without rings 0 and 1.
fn check_ring_indexes(tree: &Value) -> Result<(), ConfigError> {
    let ValueKind::Table(root) = &tree.kind else { return Ok(()) };
    for list in schema::LISTS {
        let Some(ValueKind::Array(rings)) = root.get(list).map(|rings| &rings.kind) else { continue };
        if let Some(hole) = rings.iter().position(|ring| !matches!(ring.kind, ValueKind::Table(_))) {
            return Err(invalid(
                &format!("{list}[{hole}]"),
                "is not configured, but a later ring is; number rings from 0 without gaps".to_owned(),
            ));
        }
    }
    Ok(())
}

/// Returns every string value with its key, including items of string lists such as `rings[0].excluded_zones[1]`.
/// Secrets are masked.
pub(super) fn texts(config: &Config) -> Vec<(String, String)> {
    let mut texts = Vec::new();
    for (key, value) in leaves(config) {
        match value {
            serde_json::Value::String(text) => texts.push((key, text)),
            serde_json::Value::Array(items) => {
                let item = |(index, item): (usize, &serde_json::Value)| {
                    Some((format!("{key}[{index}]"), item.as_str()?.to_owned()))
                };
                texts.extend(items.iter().enumerate().filter_map(item));
            }
            _ => {}
        }
    }
    texts
}

/// Returns all keys of a configuration with their values, in the order of the configuration reference.
fn leaves(config: &Config) -> Vec<(String, serde_json::Value)> {
    // This cannot fail, because a Config contains only strings, numbers and lists.
    let tree = serde_json::to_value(config).unwrap_or_default();
    let find = |root: &serde_json::Value, path: &str| {
        path.split('.').try_fold(root, |node, name| node.get(name)).cloned().unwrap_or_default()
    };
    // Expands a list's keys once for each of its items.
    let items = |list: &str| {
        let count = tree.get(list).and_then(serde_json::Value::as_array).map_or(0, Vec::len);
        let mut items = Vec::new();
        for index in 0..count {
            let item = tree.get(list).and_then(|items| items.get(index)).cloned().unwrap_or_default();
            for (key, name) in schema::KEYS.iter().filter_map(|key| Some((key, item_key(list, &key.path)?))) {
                items.push((key.path.replace("[]", &format!("[{index}]")), find(&item, name)));
            }
        }
        items
    };
    let mut lists: Vec<_> = schema::LISTS.into_iter().map(|list| (list, items(list))).collect();
    let mut all = Vec::new();
    for key in schema::KEYS.iter() {
        match lists.iter_mut().find(|(list, _)| item_key(list, &key.path).is_some()) {
            Some((_, items)) => all.append(items),
            None => all.push((key.path.clone(), find(&tree, &key.path))),
        }
    }
    all
}

/// Returns the key relative to an item of `list`, or `None` if the key is not in that list.
fn item_key<'a>(list: &str, path: &'a str) -> Option<&'a str> {
    path.strip_prefix(list)?.strip_prefix("[].")
}

/// Returns the marker that identifies which source supplied the value of `key` in the merged tree.
fn origin_of<'a>(tree: &'a Value, key: &str) -> Option<&'a str> {
    let mut node = tree;
    for part in key.replace('[', ".[").split('.') {
        node = match (&node.kind, part.strip_prefix('[').and_then(|p| p.strip_suffix(']'))) {
            (ValueKind::Table(table), None) => table.get(part)?,
            (ValueKind::Array(items), Some(index)) => items.get(index.parse::<usize>().ok()?)?,
            _ => return None,
        };
    }
    node.origin()
}
