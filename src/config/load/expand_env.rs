//! Optional expansion of `${NAME}` from environment variables, like `-config.expand-env` in Mimir, Loki and Tempo.
//!
//! Both forms of default value are accepted: `${NAME:-text}` (Loki, Tempo and shells) and `${NAME:text}` (Mimir). Those
//! programs expand an unset variable to an empty string. Annulus rejects it, because the mistake would otherwise go
//! unnoticed. As in those programs, expansion happens before parsing, so a variable can hold a number or a list. It
//! cannot contain a line break.

use std::collections::BTreeMap;
use std::{fmt, fs};

use annulus_core::cold::CollectMap as _;

use crate::config::masking;

/// Maximum number of variables tested when looking for the one that makes a file unparsable.
const MAX_VARIABLES_TRIED: usize = 100;

/// The variables used to expand a file.
#[derive(Clone, Default)]
pub struct Variables(BTreeMap<String, String>);

/// Omits the values, which may be secrets.
impl fmt::Debug for Variables {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} variables", self.0.len())
    }
}

impl Variables {
    /// Returns this process's environment. Includes `HOSTNAME` even if the shell did not export it.
    pub fn from_process() -> Self {
        let mut variables = Self::default();
        if let Some(name) = fs::read_to_string("/proc/sys/kernel/hostname").ok().filter(|name| !name.trim().is_empty())
        {
            variables.0.insert("HOSTNAME".to_owned(), name.trim().to_owned());
        }
        let found = std::env::vars_os()
            .filter_map(|(name, value)| Some((name.to_str()?.to_owned(), value.to_str()?.to_owned())));
        variables.0.extend(found);
        variables
    }

    /// Adds the variables of `more`.
    pub fn extend_from(&mut self, more: Self) {
        self.0.extend(more.0);
    }

    /// Adds variables, which replace those of the same names.
    pub fn extend(&mut self, more: impl IntoIterator<Item = (String, String)>) {
        self.0.extend(more);
    }

    /// Returns the text with all variables expanded.
    ///
    /// # Errors
    /// Returns a message with the line number.
    pub fn expand(&self, text: &str) -> Result<String, String> {
        let mut out = String::with_capacity(text.len());
        for (number, line) in text.split_inclusive('\n').enumerate() {
            let (code, comment) = line.split_at(comment_offset(line));
            self.expand_line(code, &mut out).map_err(|reason| format!("line {}: {reason}", number + 1))?;
            out.push_str(comment);
        }
        Ok(out)
    }

    /// Like [`expand`](Self::expand), but replaces each `${NAME}` whose variable is empty with `marker` and the name.
    /// Returns `None` if the text has no such placeholder.
    pub(super) fn mark_empty(&self, text: &str, marker: &str) -> Option<String> {
        let mut marked = text.to_owned();
        for (name, _) in self.0.iter().filter(|(_, value)| value.trim().is_empty()) {
            marked = marked.replace(&format!("${{{name}}}"), &format!("{marker}{name}"));
        }
        if marked == text { None } else { self.expand(&marked).ok() }
    }

    /// Finds the variable whose value makes the text unparsable, and returns a message with its name and line but not
    /// its value. Returns `None` if the cause is the text itself or a combination of values.
    pub fn find_breaking_variable(&self, text: &str, parses: impl Fn(&str) -> bool) -> Option<String> {
        let harmless = Self(self.0.keys().map(|name| (name.clone(), "x".to_owned())).collect_map());
        let can_be_parsed = |variables: &Self| variables.expand(text).is_ok_and(|text| parses(&text));
        if !can_be_parsed(&harmless) {
            return None;
        }
        let used = self.0.iter().filter_map(|(name, value)| {
            let line = text.lines().position(|line| refers_to(line, name))?;
            Some((line + 1, name, value))
        });
        let (line, name, _) = used.take(MAX_VARIABLES_TRIED).find(|(_, name, value)| {
            let mut alone = harmless.clone();
            alone.0.insert((*name).clone(), (*value).clone());
            !can_be_parsed(&alone)
        })?;
        Some(format!(
            "line {line}: the file cannot be parsed with the value of the variable {name}, which is inserted \
             unescaped; put ${{{name}}} in quotes of a kind that the value does not contain"
        ))
    }

    fn expand_line(&self, mut rest: &str, out: &mut String) -> Result<(), String> {
        while let Some(start) = rest.find("${") {
            let (before, found) = rest.split_at(start);
            // `$${` is the escape for a literal `${`.
            if let Some(before) = before.strip_suffix('$') {
                out.push_str(before);
                out.push_str("${");
                rest = found.get(2..).unwrap_or_default();
                continue;
            }
            out.push_str(before);
            let end = found.find('}').ok_or("found a `${` without its `}`")?;
            let inner = found.get(2..end).unwrap_or_default();
            out.push_str(&self.value(inner)?);
            rest = found.get(end + 1..).unwrap_or_default();
        }
        out.push_str(rest);
        Ok(())
    }

    /// Evaluates `NAME`, `NAME:-text` or `NAME:text`.
    fn value(&self, inner: &str) -> Result<String, String> {
        let length = inner.find(|c: char| !c.is_ascii_alphanumeric() && c != '_').unwrap_or(inner.len());
        let (name, rest) = inner.split_at(length);
        let otherwise = rest
            .strip_prefix(":-")
            .or_else(|| rest.strip_prefix(':').filter(|rest| !rest.starts_with(['=', '+', '?'])));
        if name.is_empty() || (otherwise.is_none() && !rest.is_empty()) || inner.contains("${") {
            let inner = masking::name(inner);
            return Err(format!("`${{{inner}}}`: only ${{NAME}} and ${{NAME:-text}} are expanded"));
        }
        let value = self.0.get(name).map(String::as_str);
        let value = match (value, otherwise) {
            // As in a shell and in Grafana's programs, the default also replaces an empty value.
            (None | Some(""), Some(otherwise)) => otherwise,
            (Some(value), _) => value,
            (None, None) => {
                return Err(format!(
                    "the variable {name} is not set; set it, or give a default with ${{{name}:-text}}"
                ));
            }
        };
        if value.contains(['\n', '\r', '\0']) {
            return Err(format!("the variable {name} has more than one line; only single-line values can be expanded"));
        }
        Ok(value.to_owned())
    }
}

/// Returns `true` if the text has a placeholder for the variable.
pub(super) fn refers_to(text: &str, name: &str) -> bool {
    ["}", ":"].iter().any(|end| text.contains(&format!("${{{name}{end}")))
}

/// Returns the offset of the line's comment: an unquoted `#` at the start of the line or after whitespace.
fn comment_offset(line: &str) -> usize {
    let mut quote = None;
    let mut before = ' ';
    for (at, c) in line.char_indices() {
        match quote {
            Some(open) if c == open && before != '\\' => quote = None,
            Some(_) => {}
            None if c == '#' && before.is_whitespace() => return at,
            // A quote opens a string only after whitespace or one of these delimiters. Anywhere else it is an
            // apostrophe.
            None if matches!(c, '"' | '\'') && (before.is_whitespace() || "[{,:=(".contains(before)) => quote = Some(c),
            None => {}
        }
        before = c;
    }
    line.len()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn expand(text: &str) -> Result<String, String> {
        let mut variables = Variables::default();
        let own = [("A", "x"), ("EMPTY", ""), ("PORT", "7946"), ("TWO", "a\nb")];
        variables.extend(own.map(|(name, value)| (name.to_owned(), value.to_owned())));
        variables.expand(text)
    }

    #[test]
    fn variables_expand_with_defaults_for_unset_ones() {
        for (text, expanded) in [
            ("id: ${A}-0", "id: x-0"),
            ("port: ${PORT}", "port: 7946"),
            ("a: ${NONE:-b}", "a: b"),
            ("a: ${NONE:b}", "a: b"),
            ("a: ${NONE:-}", "a: "),
            ("a: ${NONE:-host:80}", "a: host:80"),
            ("a: ${EMPTY:-b} ${EMPTY}", "a: b "),
            ("a: ${A:-b}", "a: x"),
            ("a: $${A} $A {A} 5$", "a: ${A} $A {A} 5$"),
            ("[${A}, \"${A}\"]\r\n${A}\n", "[x, \"x\"]\r\nx\n"),
        ] {
            assert_eq!(expand(text).as_deref(), Ok(expanded), "{text}");
        }
    }

    #[test]
    fn comments_stay_as_they_are() {
        for text in ["# ${NONE}", "  # ${NONE", "a: 1 # ${NONE}", "a: it's # ${NONE}", "a: 'x' # ${NONE}\nb: 2"] {
            assert_eq!(expand(text).as_deref(), Ok(text));
        }
        assert_eq!(expand("a: '# ${A}' # ${A}").as_deref(), Ok("a: '# x' # ${A}"));
        assert_eq!(expand("a: b#${A}").as_deref(), Ok("a: b#x"));
    }

    #[test]
    fn unset_or_malformed_variables_are_rejected_with_the_line_number() {
        for (text, part) in [
            ("a: 1\nb: ${NONE}\n", "line 2: the variable NONE is not set"),
            ("${TWO}", "more than one line"),
            ("${A", "without its `}`"),
            ("${}", "only ${NAME}"),
            ("${A,,}", "only ${NAME}"),
            ("${A:=b}", "only ${NAME}"),
            ("${NONE:-${A}}", "only ${NAME}"),
        ] {
            let error = expand(text).unwrap_err();
            assert!(error.contains(part), "{text}: {error}");
        }
    }
}
