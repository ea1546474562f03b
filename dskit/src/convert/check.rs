//! Validates the converter's output. The output may contain `${…}` variables, whose values are unknown until the node
//! starts.

use std::path::Path;

use yaml_rust2::Yaml;

use super::draft::Draft;
use annulus::config::{ConfigError, ConfigProblem};
use annulus::internal::config::check_text;

/// The text that stands in for a `${…}` variable in a string during validation. It is a valid instance ID for every
/// kind of ring.
const STAND_IN: &str = "unexpanded-0";

/// Returns the problems that do not depend on the value of a variable.
pub(super) fn problems(draft: &Draft, file: &Path) -> Vec<ConfigProblem> {
    let mut probe = Draft::default();
    let mut replaced = Vec::new();
    let mut removed = Vec::new();
    for (key, value) in draft.values() {
        let Some(known) = without_variables(value) else {
            removed.push(key);
            continue;
        };
        if known != *value {
            replaced.push(key);
        }
        probe.put(key, known);
    }
    let mut problems = match check_text(&probe.yaml(), file, None) {
        Ok(_) => Vec::new(),
        Err(ConfigError::Invalid(problems)) => problems,
        Err(ConfigError::WrongType { key, expected, got, .. }) => {
            vec![ConfigProblem::new(key, format!("must be {expected}, but is {got}"))]
        }
        Err(error) => vec![ConfigProblem::new(String::new(), error.to_string())],
    };
    problems.retain(|problem| {
        let mentions = |key: &&str| {
            let (section, name) = key.rsplit_once('.').unwrap_or_default();
            problem.reason.contains(if problem.key.starts_with(section) { name } else { *key })
        };
        !replaced.iter().chain(&removed).any(|key| problem.key.starts_with(key))
            && !problem.reason.contains(STAND_IN)
            && !removed.iter().any(mentions)
    });
    problems
}

/// Replaces each `${…}` variable in a string with `STAND_IN`. Returns `None` if a variable stands for a non-string
/// value, such as a number.
fn without_variables(value: &Yaml) -> Option<Yaml> {
    match value {
        Yaml::Real(text) if text.contains("${") => None,
        Yaml::Array(items) => items.iter().map(without_variables).collect::<Option<_>>().map(Yaml::Array),
        Yaml::String(text) => {
            let mut parts = text.split("${");
            let mut known = parts.next().unwrap_or_default().to_owned();
            for part in parts {
                known.push_str(STAND_IN);
                known.push_str(part.split_once('}').map_or("", |(_, rest)| rest));
            }
            Some(Yaml::String(known))
        }
        other => Some(other.clone()),
    }
}
