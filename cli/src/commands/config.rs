//! `annulus config`: checks, prints and converts configuration files. Needs no running node.

mod convert;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use annulus::config::{Config as Settings, ConfigError, ConfigProblem, ConfigReport, Loaded};
use annulus::http::Server;
use annulus::internal::configuration_reference;
use clap::{Args, Subcommand};
use serde::Serialize;
use serde_json::json;

use self::convert::ConvertArgs;
use crate::output::log::print_stderr;
use crate::output::{Format, escape};

/// The agent's default HTTP address. The other commands need the API, so the agent serves it by default.
const DEFAULT_LISTEN: &str = "http.listen=127.0.0.1:8080";

#[derive(Debug, Subcommand)]
pub(crate) enum ConfigCommand {
    /// Validate a configuration and print all errors and warnings.
    #[command(after_help = "Example:\n  annulus config check --config annulus.yaml")]
    Check(ConfigSource),
    /// Print the effective configuration with the origin of each value. Secrets are hidden.
    #[command(after_help = "Example:\n  annulus config print --config annulus.yaml --set node.zone=zone-b")]
    Print(ConfigSource),
    /// Print every configuration key with its type, default and description, as Markdown.
    #[command(after_help = "Example:\n  annulus config reference > configuration.md")]
    Reference,
    /// Convert a Cortex, Mimir, Loki or Tempo configuration to an Annulus configuration.
    ///
    /// The node joins the rings that the process's -target joins, and standard error lists them. With --observer, it
    /// only reads them. The output includes secrets. Comments in it explain the settings that were not converted.
    #[command(after_help = "Example:\n  annulus config convert --from mimir http://querier:8080/config > annulus.yaml")]
    Convert(ConvertArgs),
}

/// Configuration sources. Environment variables (ANNULUS__SECTION__KEY) override files, and --set overrides both.
#[derive(Debug, Args)]
pub(crate) struct ConfigSource {
    /// Configuration file: YAML, TOML or JSON, chosen by extension. May be repeated; later files override earlier ones.
    #[arg(long, required = true, value_name = "FILE")]
    config: Vec<PathBuf>,

    /// Override one key. May be repeated.
    #[arg(long, value_name = "SECTION.KEY=VALUE")]
    set: Vec<String>,

    /// Replace ${NAME} and ${NAME:-text} in the file with environment variables, like Grafana's -config.expand-env.
    #[arg(long, alias = "config.expand-env")]
    expand_env: bool,
}

impl ConfigSource {
    pub(crate) fn load(&self) -> Result<Loaded, ConfigError> {
        let loader = Settings::loader().preset(DEFAULT_LISTEN).environment();
        let loader = self.config.iter().fold(loader, |loader, file| loader.file(file));
        let loader = if self.expand_env { loader.expand_env() } else { loader };
        self.set.iter().fold(loader, |loader, assignment| loader.set(assignment)).load()
    }

    /// Returns the file names, separated by commas.
    fn files(&self) -> String {
        let files: Vec<_> = self.config.iter().map(|file| file.display().to_string()).collect();
        files.join(", ")
    }
}

impl ConfigCommand {
    pub(crate) fn run(self, ca_cert: Option<&Path>, output: Format) -> anyhow::Result<ExitCode> {
        match self {
            Self::Check(source) => return check(&source, output),
            Self::Print(source) => {
                let loaded = source.load()?;
                output.print(&json!({ "settings": loaded.rows() }), || loaded.to_yaml())?;
            }
            Self::Reference => {
                let text = configuration_reference();
                output.print(&json!({ "markdown": text }), || text.clone())?;
            }
            Self::Convert(arguments) => arguments.run(ca_cert, output)?,
        }
        Ok(ExitCode::SUCCESS)
    }
}

fn check(source: &ConfigSource, output: Format) -> anyhow::Result<ExitCode> {
    let (problems, found) = match source.load().map(|loaded| Server::check(&loaded.config)) {
        Ok(found) => (problems(&ConfigError::Invalid(found.problems.clone())), found),
        Err(error) => (problems(&error), ConfigReport::default()),
    };
    let ConfigReport { warnings, unchecked, .. } = found;
    let report = Report { file: source.files(), ok: problems.is_empty(), problems, warnings, unchecked };
    // Warnings go to standard error, so that a script can look for `ok` on standard output.
    for warning in &report.warnings {
        eprintln!("warning: {}: {}", escape(&warning.key), escape(&warning.reason));
    }
    for skipped in &report.unchecked {
        eprintln!("not checked: {}: {}", escape(&skipped.key), escape(&skipped.reason));
    }
    if report.ok {
        output.print(&report, || format!("{}: ok", escape(&report.file)))?;
        return Ok(ExitCode::SUCCESS);
    }
    if output == Format::Json {
        output.print(&report, String::new)?;
    }
    for ReportedError { key, reason } in &report.problems {
        match key {
            Some(key) => print_stderr(&format!("{}: {reason}", escape(key))),
            None => print_stderr(reason),
        }
    }
    Ok(ExitCode::FAILURE)
}

/// The output of `config check`.
#[derive(Serialize)]
struct Report {
    file: String,
    ok: bool,
    problems: Vec<ReportedError>,
    warnings: Vec<ConfigProblem>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    unchecked: Vec<ConfigProblem>,
}

/// A configuration error, with the offending key if there is one.
#[derive(Serialize)]
struct ReportedError {
    key: Option<String>,
    reason: String,
}

fn problems(error: &ConfigError) -> Vec<ReportedError> {
    let key = match error {
        ConfigError::Invalid(problems) => {
            let refused = |ConfigProblem { key, reason, .. }: &ConfigProblem| ReportedError {
                key: Some(key.clone()),
                reason: reason.clone(),
            };
            return problems.iter().map(refused).collect();
        }
        ConfigError::UnknownKey { key, .. }
        | ConfigError::OtherName { key, .. }
        | ConfigError::WrongType { key, .. } => Some(key.clone()),
        _ => None,
    };
    vec![ReportedError { key, reason: error.to_string() }]
}
