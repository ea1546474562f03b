//! The result of checking a configuration together with the files that it names.

use std::io::ErrorKind;
use std::path::PathBuf;

use super::Config;
use super::error::ConfigProblem;
use super::runtime::{Poll, RuntimeLoader};
use super::validate::{self, lengths};

/// The result of [`Node::check`](crate::Node::check).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ConfigReport {
    /// Settings that keep the node from starting or from working.
    pub problems: Vec<ConfigProblem>,
    /// Settings that are probably unintended.
    pub warnings: Vec<ConfigProblem>,
    /// Settings that could not be checked on this machine, usually because a file is absent.
    pub unchecked: Vec<ConfigProblem>,
}

impl ConfigReport {
    /// Checks the settings and the runtime files.
    pub(crate) fn of(config: &Config) -> Self {
        let oversized = lengths::problems(config);
        let mut warnings = config.warnings();
        warnings.retain(|warning| !oversized.contains(warning));
        warnings.extend(validate::root::advice(config));
        let mut report = Self { problems: validate::problems(config), warnings, unchecked: Vec::new() };
        report.problems.extend(oversized);
        // An erased key has a more specific problem.
        let is_new = |found: &ConfigProblem| report.problems.iter().all(|problem| problem.key != found.key);
        let unprotected = config.unprotected_gossip().filter(is_new);
        report.problems.extend(unprotected);
        report.runtime_files(config);
        report
    }

    fn runtime_files(&mut self, config: &Config) {
        let key = "runtime_config.file";
        let files = config.runtime_config.file.iter().enumerate();
        let files = files.filter(|(index, file)| self.can_read(&[(&format!("{key}[{index}]"), file)]));
        let files: Vec<PathBuf> = files.map(|(_, file)| file.into()).collect();
        let is_complete = files.len() == config.runtime_config.file.len();
        let mut loader = RuntimeLoader::new(files).for_node(&config.kv);
        if !is_complete {
            // Some runtime files are absent on this host and may override the primary that the others name, so accept
            // any store.
            loader = loader.with_any_store();
        }
        if let Poll::Failed(error) = loader.poll() {
            // An invalid file is an error only with two stores, because only then does the node wait for a valid one.
            let list = if config.kv.is_multi() { &mut self.problems } else { &mut self.warnings };
            list.push(ConfigProblem { key: key.to_owned(), reason: error.to_string() });
        }
        if let Some(reason) = loader.misnamed_warning() {
            self.warnings.push(ConfigProblem { key: key.to_owned(), reason });
        }
    }

    /// Adds a problem.
    pub(crate) fn refuse(&mut self, key: &str, reason: String) {
        self.problems.push(ConfigProblem { key: key.to_owned(), reason });
    }

    /// Records a setting that cannot be checked.
    pub(crate) fn skip(&mut self, key: &str, reason: String) {
        self.unchecked.push(ConfigProblem { key: key.to_owned(), reason });
    }

    /// Returns `true` unless one of the files is absent or access to it is denied. `files` holds pairs of a setting's
    /// key and its path; empty paths are skipped. An inaccessible file is recorded as unchecked, because the node may
    /// run on another machine or as another user.
    pub(crate) fn can_read(&mut self, files: &[(&str, &str)]) -> bool {
        let before = self.unchecked.len();
        for (key, path) in files.iter().filter(|(_, path)| !path.is_empty()) {
            // Do not open a pipe: opening would wait for a writer, and reading would consume content that the node
            // needs.
            let opened = std::fs::metadata(path).and_then(|file| match file.is_file() {
                true => std::fs::File::open(path).map(|_| true),
                false => Ok(file.is_dir()),
            });
            let why = match opened.map_err(|error| error.kind()) {
                Ok(false) => "is a pipe or a device",
                Err(ErrorKind::NotFound) => "does not exist on this machine",
                Err(ErrorKind::PermissionDenied) => "is not readable by this user",
                _ => continue,
            };
            self.skip(key, format!("{path} {why}"));
        }
        self.unchecked.len() == before
    }
}
