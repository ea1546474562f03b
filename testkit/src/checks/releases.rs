//! Compares today's code with the baselines of released commits in `tests/releases/`.
//!
//! Each release has a folder with its stored data. The last release also has wire fixtures, and one list for each kind
//! of interface.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

/// The lines that describe one kind of interface. Each line is a fact that a program may rely on.
///
/// A line `SUBJECT requires X` is an *obligation* of the program instead, such as a mandatory flag. An obligation may
/// disappear, but a released subject may not gain one.
pub type Facts = BTreeSet<String>;

fn folder() -> PathBuf {
    crate::root().join("tests/releases")
}

/// Returns the commit whose baseline is being recorded.
fn release_to_record() -> Option<String> {
    std::env::var("ANNULUS_RECORD_RELEASE").ok()
}

/// Returns `tests/releases/COMMIT/path` for each release that has it.
///
/// # Panics
/// When no release has it, because a check without a baseline would pass whatever changed.
pub fn released(path: &str) -> Vec<PathBuf> {
    let releases = fs::read_dir(folder()).unwrap().map(|entry| entry.unwrap().path().join(path));
    let mut found: Vec<PathBuf> = releases.filter(|path| path.exists()).collect();
    assert!(!found.is_empty(), "no release in {} has {path}", folder().display());
    found.sort();
    found
}

/// Returns where to write `path` if `ANNULUS_RECORD_RELEASE` names a commit whose baseline is being recorded.
pub fn recording(path: &str) -> Option<PathBuf> {
    let path = folder().join(release_to_record()?).join(path);
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    Some(path)
}

fn list_path(kind: &str) -> PathBuf {
    folder().join(format!("interfaces/{kind}.txt"))
}

/// Returns the facts in `interfaces/KIND.txt`.
///
/// # Panics
/// When the list is missing or empty.
pub fn promised(kind: &str) -> Facts {
    read_lines(&list_path(kind))
}

fn read_lines(path: &Path) -> Facts {
    let text = fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    assert!(!text.is_empty(), "{} is empty", path.display());
    text.lines().map(str::to_owned).collect()
}

fn write_lines(path: &Path, lines: &Facts) {
    fs::write(path, lines.iter().map(|line| format!("{line}\n")).collect::<String>()).unwrap();
}

/// Returns the subject of an obligation, or `None` for any other line.
fn subject(line: &str) -> Option<&str> {
    line.split_once(" requires ").map(|(subject, _)| subject)
}

/// Returns the differences that can break a program that relies on `promised`.
fn breaks(promised: &Facts, current: &Facts) -> Vec<String> {
    let lost = promised.difference(current).filter(|line| subject(line).is_none());
    let imposed = current.difference(promised).filter(|line| subject(line).is_some_and(|it| promised.contains(it)));
    let lost = lost.map(|line| format!("removed or changed: {line}"));
    lost.chain(imposed.map(|line| format!("new: {line}"))).collect()
}

/// Checks `current` against `interfaces/KIND.txt`. While a release is recorded, then replaces that list with it.
///
/// # Panics
/// When a released interface is broken, or the list is missing or empty.
pub fn assert_compatible(kind: &str, current: &Facts) {
    let path = list_path(kind);
    let breaks = breaks(&promised(kind), current);
    assert!(
        breaks.is_empty(),
        "this change breaks programs that rely on {}; see tests/releases/README.md.\n{}",
        path.display(),
        breaks.join("\n")
    );
    if release_to_record().is_some() {
        write_lines(&path, current);
    }
}

/// Checks that `current` has every line of the release's `KIND.txt`, after recording it if that was requested.
///
/// # Panics
/// When a released sample is missing or has other bytes.
pub fn assert_samples_unchanged(kind: &str, current: &BTreeSet<String>) {
    let file = format!("{kind}.txt");
    if let Some(path) = recording(&file) {
        write_lines(&path, current);
    }
    for path in released(&file) {
        let changed = Vec::from_iter(read_lines(&path).difference(current).cloned());
        assert!(changed.is_empty(), "samples of {} were removed or changed:\n{}", path.display(), changed.join("\n"));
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
        let promised = facts(&["a", "b"]);
        assert!(breaks(&promised, &facts(&["a", "b", "c"])).is_empty());
        assert_eq!(breaks(&promised, &facts(&["b"])), ["removed or changed: a"]);
    }

    #[test]
    fn obligations_may_be_removed_but_only_new_subjects_may_gain_them() {
        let promised = facts(&["a", "a requires x"]);
        assert!(breaks(&promised, &facts(&["a", "b", "b requires y"])).is_empty());
        assert_eq!(breaks(&promised, &facts(&["a", "a requires y"])), ["new: a requires y"]);
    }
}
