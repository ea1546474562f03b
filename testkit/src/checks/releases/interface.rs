//! The list of everything that any release has promised about one kind of interface.
//!
//! A list has one *fact* per line, below a heading `# COMMIT` that names the first release with it. Every fact must
//! stay true, and new facts are allowed. A line `SUBJECT requires X` is an *obligation* of the program instead, such as
//! a mandatory flag or a variant that a `match` must name. An obligation may disappear, but a released subject may not
//! gain one. The list therefore keeps only the obligations that every release with their subject has imposed.

use std::collections::BTreeMap;
use std::fmt;

use super::Facts;

const HEADING: &str = "# ";

/// See the [module](self).
pub(super) struct Interface {
    /// From the oldest release to the latest.
    sections: Vec<Section>,
}

/// The lines that one release has added.
struct Section {
    release: String,
    lines: Facts,
}

/// Returns the subject of an obligation, or `None` for any other line.
fn subject(line: &str) -> Option<&str> {
    line.split_once(" requires ").map(|(subject, _)| subject)
}

impl Interface {
    pub(super) fn parse(text: &str) -> Self {
        let mut sections = Vec::new();
        for line in text.lines() {
            if let Some(release) = line.strip_prefix(HEADING) {
                sections.push(Section { release: release.to_owned(), lines: Facts::new() });
            } else {
                sections.last_mut().expect("the list starts with a heading").lines.insert(line.to_owned());
            }
        }
        Self { sections }
    }

    pub(super) fn facts(&self) -> Facts {
        self.sections.iter().flat_map(|section| &section.lines).cloned().collect()
    }

    /// Maps each line to the first release that had it.
    fn first_releases(&self) -> BTreeMap<&str, &str> {
        let mut releases = BTreeMap::new();
        for section in &self.sections {
            releases.extend(section.lines.iter().map(|line| (line.as_str(), section.release.as_str())));
        }
        releases
    }

    /// Returns the differences that can break a program written against any release.
    pub(super) fn breaks(&self, current: &Facts) -> Vec<String> {
        let releases = self.first_releases();
        let mut breaks = Vec::new();
        for (line, release) in &releases {
            if subject(line).is_none() && !current.contains(*line) {
                breaks.push(format!("removed or changed: {line} (promised since {release})"));
            }
        }
        for line in current.iter().filter(|line| !releases.contains_key(line.as_str())) {
            if let Some(release) = subject(line).and_then(|subject| releases.get(subject)) {
                breaks.push(format!("new: {line} (its subject is released since {release})"));
            }
        }
        breaks
    }

    /// Adds the new lines of a release that has no [breaks](Self::breaks), and drops the obligations that it lifted.
    pub(super) fn merge(&mut self, release: &str, current: &Facts) {
        for section in &mut self.sections {
            section.lines.retain(|line| subject(line).is_none() || current.contains(line));
        }
        let added: Facts = current.difference(&self.facts()).cloned().collect();
        match self.sections.last_mut() {
            Some(section) if section.release == release => section.lines.extend(added),
            _ => self.sections.push(Section { release: release.to_owned(), lines: added }),
        }
    }
}

impl fmt::Display for Interface {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        for section in &self.sections {
            writeln!(formatter, "{HEADING}{}", section.release)?;
            section.lines.iter().try_for_each(|line| writeln!(formatter, "{line}"))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn facts(lines: &[&str]) -> Facts {
        lines.iter().map(|line| (*line).to_owned()).collect()
    }

    #[test]
    fn facts_may_be_added_but_not_removed() {
        let interface = Interface::parse("# one\na\n# two\nb\n");
        assert!(interface.breaks(&facts(&["a", "b", "c"])).is_empty());
        assert_eq!(interface.breaks(&facts(&["b"])), ["removed or changed: a (promised since one)"]);
        assert_eq!(interface.breaks(&facts(&["a"])), ["removed or changed: b (promised since two)"]);
    }

    #[test]
    fn obligations_may_be_removed_but_only_new_subjects_may_gain_them() {
        let interface = Interface::parse("# one\na\na requires x\n");
        assert!(interface.breaks(&facts(&["a", "b", "b requires y"])).is_empty());
        let breaks = interface.breaks(&facts(&["a", "a requires y"]));
        assert_eq!(breaks, ["new: a requires y (its subject is released since one)"]);
    }

    #[test]
    fn a_release_adds_only_its_new_lines_also_if_it_is_recorded_again() {
        let mut interface = Interface::parse("# one\nb\nb requires x\n");
        interface.merge("two", &facts(&["b", "b requires x", "c"]));
        interface.merge("two", &facts(&["a", "b", "b requires x", "c"]));
        assert_eq!(interface.to_string(), "# one\nb\nb requires x\n# two\na\nc\n");
    }

    #[test]
    fn an_obligation_that_a_release_has_lifted_cannot_return() {
        let first = facts(&["a", "a requires x"]);
        let mut interface = Interface::parse("");
        interface.merge("one", &first);
        assert!(interface.breaks(&first).is_empty());
        interface.merge("two", &facts(&["a"]));
        assert_eq!(interface.breaks(&first).len(), 1);
    }
}
