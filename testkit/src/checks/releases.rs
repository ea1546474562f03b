//! Compares today's code with the baselines of released commits in `tests/releases/`.
//!
//! Each release has a folder with its stored data and wire fixtures. All releases share one list for each kind of
//! interface.

mod interface;

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;

use self::interface::Interface;

/// The lines that describe one kind of interface. Each line is a fact that a program may rely on.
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

fn read_list(kind: &str) -> Interface {
    let path = list_path(kind);
    let text = fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    Interface::parse(&text)
}

/// Returns the facts in `interfaces/KIND.txt`.
pub fn promised(kind: &str) -> Facts {
    read_list(kind).facts()
}

/// Checks `current` against `interfaces/KIND.txt`. While a release is recorded, also merges it into that list.
///
/// # Panics
/// When a released interface is broken, or the list is missing or empty.
pub fn assert_compatible(kind: &str, current: &Facts) {
    let path = list_path(kind);
    let mut interface = read_list(kind);
    let breaks = interface.breaks(current);
    assert!(
        breaks.is_empty(),
        "this change breaks programs that rely on {}. Add and deprecate instead; see docs/upgrades.md.\n{}",
        path.display(),
        breaks.join("\n")
    );
    if let Some(release) = release_to_record() {
        interface.merge(&release, current);
        fs::write(&path, interface.to_string()).unwrap();
    }
    assert!(!interface.facts().is_empty(), "{} is empty", path.display());
}

/// Checks that `current` has every line of each release's `KIND.txt`, after recording it if that was requested.
///
/// # Panics
/// When a released sample is missing or has other bytes.
pub fn assert_samples_unchanged(kind: &str, current: &BTreeSet<String>) {
    let file = format!("{kind}.txt");
    if let Some(path) = recording(&file) {
        fs::write(path, current.iter().map(|sample| format!("{sample}\n")).collect::<String>()).unwrap();
    }
    for path in released(&file) {
        let samples = fs::read_to_string(&path).unwrap();
        assert!(!samples.is_empty(), "{} is empty", path.display());
        let changed: Vec<&str> = samples.lines().filter(|sample| !current.contains(*sample)).collect();
        assert!(changed.is_empty(), "samples of {} were removed or changed:\n{}", path.display(), changed.join("\n"));
    }
}
