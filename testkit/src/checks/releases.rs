//! Compares today's interfaces with the baselines of released commits in `tests/releases/`.
//!
//! A baseline is a sorted list of *facts*, one per line, that a program may rely on. Every fact must stay true, and new
//! facts are allowed. A line `SUBJECT requires X` is an obligation of the program instead, such as a mandatory flag or
//! a variant that a `match` must name. An obligation may disappear, but a released subject may not gain one.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

/// The lines of a baseline for one kind of interface. Each line is a fact that a program may rely on.
pub type Facts = BTreeSet<String>;

const REQUIRES: &str = " requires ";

fn folder() -> PathBuf {
    crate::root().join("tests/releases")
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
    let path = folder().join(std::env::var_os("ANNULUS_RECORD_RELEASE")?).join(path);
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    Some(path)
}

fn read(path: &Path) -> Facts {
    fs::read_to_string(path).unwrap().lines().map(str::to_owned).collect()
}

/// Returns the facts in `KIND.txt` of all releases, as one set. The set is empty if no release has that file yet.
pub fn promised(kind: &str) -> Facts {
    let files = fs::read_dir(folder()).unwrap().map(|entry| entry.unwrap().path().join(format!("{kind}.txt")));
    files.filter(|file| file.exists()).flat_map(|file| read(&file)).collect()
}

/// Returns the differences that can break a program written against `baseline`.
pub fn breaks(baseline: &Facts, current: &Facts) -> Vec<String> {
    let lost = baseline.difference(current).filter(|fact| !fact.contains(REQUIRES));
    let is_released = |fact: &&String| fact.split_once(REQUIRES).is_some_and(|(subject, _)| baseline.contains(subject));
    let imposed = current.difference(baseline).filter(is_released);
    lost.map(|fact| format!("removed or changed: {fact}")).chain(imposed.map(|fact| format!("new: {fact}"))).collect()
}

/// Checks `current` against `KIND.txt` of every release, after recording it if that was requested.
///
/// # Panics
/// When a released interface is broken.
pub fn assert_compatible(kind: &str, current: &Facts) {
    let file = format!("{kind}.txt");
    if let Some(path) = recording(&file) {
        fs::write(path, current.iter().map(|fact| format!("{fact}\n")).collect::<String>()).unwrap();
    }
    for path in released(&file) {
        let baseline = read(&path);
        assert!(!baseline.is_empty(), "{} is empty", path.display());
        let breaks = breaks(&baseline, current);
        assert!(
            breaks.is_empty(),
            "this change breaks programs written against {}. Add and deprecate instead; see docs/upgrades.md.\n{}",
            path.display(),
            breaks.join("\n")
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn breaks_between(baseline: &[&str], current: &[&str]) -> Vec<String> {
        let facts = |lines: &[&str]| lines.iter().map(|line| (*line).to_owned()).collect();
        breaks(&facts(baseline), &facts(current))
    }

    #[test]
    fn facts_may_be_added_but_not_removed() {
        assert!(breaks_between(&["a"], &["a", "b"]).is_empty());
        assert_eq!(breaks_between(&["a", "b"], &["a"]), ["removed or changed: b"]);
    }

    #[test]
    fn obligations_may_be_removed_but_only_new_subjects_may_gain_them() {
        assert!(breaks_between(&["a", "a requires x"], &["a", "b", "b requires y"]).is_empty());
        assert_eq!(breaks_between(&["a"], &["a", "a requires x"]), ["new: a requires x"]);
    }
}
