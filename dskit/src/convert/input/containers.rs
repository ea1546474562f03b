//! Finds a program's arguments in a container, in a workload's manifest, or in a part pasted from one.

use ::config::ValueKind;

use super::children;
use crate::convert::arguments::{self, is_flag};
use crate::convert::values::{items, plain};
use annulus::internal::config::text::TopLevel;

/// The keys that lead from a workload to its containers.
const PATH: [&str; 3] = ["spec", "template", "containers"];

/// A container that has flags.
struct Container {
    name: String,
    /// The command line, from the first flag on.
    arguments: Vec<String>,
}

impl Container {
    fn read(table: &TopLevel) -> Result<Option<Self>, String> {
        let mut words = Vec::new();
        for value in ["command", "args"].into_iter().filter_map(|key| table.get(key)) {
            match &value.kind {
                ValueKind::String(line) => words.extend(arguments::commands(line)?.concat()),
                _ => words.extend(items(value).unwrap_or_default()),
            }
        }
        let words: Vec<String> = words.into_iter().skip_while(|word| !is_flag(word)).collect();
        let words = match words.as_slice() {
            [option, script, ..] if is_script_option(option) => arguments::in_script(script)?,
            _ => words,
        };
        let name = table.get("name").and_then(plain).unwrap_or_else(|| "unnamed".to_owned());
        let arguments = words.iter().map(|word| with_variables(word)).collect();
        Ok((!words.is_empty()).then_some(Self { name, arguments }))
    }

    /// Returns `true` if the container has a flag that distinguishes the programs from most sidecars.
    fn runs_program(&self) -> bool {
        let flags = self.arguments.iter().filter(|word| is_flag(word));
        let mut names = flags.filter_map(|flag| flag.trim_start_matches('-').split('=').next());
        names.any(|name| name == "target" || name == "config.file" || name.starts_with("memberlist."))
    }
}

/// Returns the arguments of the program's container, or `None` if there is no such container.
///
/// # Errors
/// Returns the reason if several containers qualify, or a command line is malformed.
pub(super) fn arguments(objects: &[TopLevel]) -> Result<Option<Vec<String>>, String> {
    let mut found = Vec::new();
    for object in objects {
        collect(object, &mut found)?;
    }
    if found.len() > 1 || objects.iter().any(super::manifests::is_object) {
        found.retain(Container::runs_program);
    }
    if found.len() > 1 {
        let names: Vec<String> = found.into_iter().map(|container| container.name).collect();
        return Err(format!("found the arguments of several containers ({}); pass one of them", names.join(", ")));
    }
    Ok(found.pop().map(|container| container.arguments))
}

fn collect(table: &TopLevel, found: &mut Vec<Container>) -> Result<(), String> {
    found.extend(Container::read(table)?);
    PATH.into_iter().flat_map(|key| children(table, key)).try_for_each(|child| collect(child, found))
}

/// Returns `true` for a shell's option `-c`, alone or combined with others as in `-ec`.
fn is_script_option(word: &str) -> bool {
    word.trim_start_matches(['-', 'e', 'l', 'u', 'x']) == "c"
}

/// Rewrites Kubernetes' references to environment variables, `$(NAME)`, as `${NAME}`.
fn with_variables(word: &str) -> String {
    let mut parts = word.split("$(");
    let mut result = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let is_name = |name: &str| !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
        let rewritten = match part.split_once(')') {
            // `$$(` is an escaped `$(`.
            _ if result.ends_with('$') => format!("({part}"),
            Some((name, rest)) if is_name(name) => format!("${{{name}}}{rest}"),
            _ => format!("$({part}"),
        };
        result.push_str(&rewritten);
    }
    result
}
