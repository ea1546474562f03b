//! Configuration errors.

use std::fmt;
use std::path::PathBuf;

use annulus_core::text::Size;
use serde::Serialize;

/// The source of a configuration value.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Origin {
    /// The default value, or a preset.
    Default,
    /// The file at this path.
    File(PathBuf),
    /// The environment variable with this name.
    Environment(String),
    /// A `--set` on the command line, or [`Loader::set`](super::Loader::set).
    Set,
    /// A section of the host application's configuration. See [`nested`](super::nested).
    Host,
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Default => f.write_str("default"),
            Self::File(path) => write!(f, "file {}", path.display()),
            Self::Environment(name) => write!(f, "environment variable {name}"),
            Self::Set => f.write_str("--set"),
            Self::Host => f.write_str("the node's settings"),
        }
    }
}

/// An invalid or suspicious setting, as reported by [`Config::validate`](super::Config::validate) or
/// [`Config::warnings`](super::Config::warnings).
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct ConfigProblem {
    /// The dotted key, such as `kv.multi.secondary` or `rings[0].name`.
    pub key: String,
    /// A description of the problem and its fix.
    pub reason: String,
}

impl ConfigProblem {
    #[doc(hidden)]
    #[must_use]
    pub const fn new(key: String, reason: String) -> Self {
        Self { key, reason }
    }
}

impl fmt::Display for ConfigProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.key, self.reason)
    }
}

/// The reason why a static or runtime configuration file cannot be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum FileError {
    /// The file does not exist. On Kubernetes, the ConfigMap may not be mounted or may lack this key.
    #[error("{}: there is no such file", file.display())]
    NotFound {
        /// The path as it was given.
        file: PathBuf,
    },
    /// The process lacks permission to read the file.
    #[error("{}: permission denied; make the file readable by the user that runs this process", file.display())]
    Permission {
        /// The path as it was given.
        file: PathBuf,
    },
    /// The path is a directory, a device or a pipe, or reading it failed.
    #[error("{}: cannot be read: {reason}", file.display())]
    Unreadable {
        /// The path as it was given.
        file: PathBuf,
        /// The cause, usually the operating system's error message.
        reason: String,
    },
    /// The file exceeds the size limit, or its content does after decompression or the expansion of variables.
    #[error("{}: its content is larger than the limit of {}", file.display(), Size(*limit))]
    TooLarge {
        /// The path as it was given.
        file: PathBuf,
        /// The limit in bytes.
        limit: u64,
    },
}

impl FileError {
    pub(super) fn with_advice_if_missing(&self, advice: &str) -> String {
        match self {
            Self::NotFound { .. } => format!("{self}; {advice}"),
            _ => self.to_string(),
        }
    }
}

/// An error from loading or validating a configuration. A failed load has no side effects.
///
/// Messages never contain the value of a secret.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ConfigError {
    /// The file cannot be read.
    #[error("{}", .0.with_advice_if_missing("check the path given with --config"))]
    File(FileError),
    /// The file name has no supported extension.
    #[error("{}: unknown format; the file name must end in .yaml, .yml, .toml or .json", file.display())]
    Format {
        /// The path as it was given.
        file: PathBuf,
    },
    /// The file is not valid in the format given by its extension, or contains more than one document.
    #[error("{}: {reason}", file.display())]
    Syntax {
        /// The path as it was given.
        file: PathBuf,
        /// The parser's message, with the line number if known.
        reason: String,
    },
    /// A key does not exist. Unknown keys are rejected so that typos are noticed.
    #[error("{origin}: unknown key `{key}`{}", hint(key, suggestion))]
    UnknownKey {
        /// The source that contains the key.
        origin: Origin,
        /// The dotted key.
        key: String,
        /// The most similar valid key, if any.
        suggestion: Option<String>,
    },
    /// A Mimir, Loki or Tempo key that has a different name in Annulus, or is not needed.
    #[error("{origin}: `{key}` is a key of Mimir, Loki and Tempo: {instead}")]
    OtherName {
        /// The source that contains the key.
        origin: Origin,
        /// The dotted key.
        key: String,
        /// A hint on what to write instead, or why the key is not needed.
        instead: String,
    },
    /// A value has the wrong type or is out of range.
    #[error("{origin}: `{key}` must be {expected}, but is {got}")]
    WrongType {
        /// The dotted key.
        key: String,
        /// A description of the accepted values.
        expected: String,
        /// A description of the actual value. Secrets are not shown.
        got: String,
        /// The source that contains the value.
        origin: Origin,
    },
    /// A `--set` argument lacks the `=` or the key.
    #[error("--set `{argument}`: write it as section.key=value")]
    BadSet {
        /// The part of the argument before any `=`.
        argument: String,
    },
    /// The values are well formed but fail validation. Contains every problem found.
    #[error("the configuration is invalid:{}", bullets(.0))]
    Invalid(Vec<ConfigProblem>),
}

fn hint(key: &str, suggestion: &Option<String>) -> String {
    if let Some(character) = super::text::hidden::describe_first(key) {
        return format!(", which contains {character}; type that line again");
    }
    match suggestion {
        Some(key) => format!(", did you mean `{key}`?"),
        None => "; `annulus config reference` lists all keys".to_owned(),
    }
}

fn bullets(problems: &[ConfigProblem]) -> String {
    problems.iter().map(|problem| format!("\n  - {problem}")).collect()
}
