//! Tests of runtime file loading and merging. Only a valid file may change the configuration.

#![allow(clippy::unwrap_used)]

mod cache;
mod section;

use std::fs;
use std::path::{Path, PathBuf};

use tempfile::TempDir;

use super::*;

/// A directory of runtime files and their loader.
struct Files {
    dir: TempDir,
    loader: RuntimeLoader,
}

impl Files {
    fn new(texts: &[&str]) -> Self {
        let dir = TempDir::new().unwrap();
        let paths: Vec<PathBuf> = (0..texts.len()).map(|i| dir.path().join(format!("{i}.yaml"))).collect();
        let files = Self { dir, loader: RuntimeLoader::new(paths) };
        for (index, text) in texts.iter().enumerate() {
            files.write(index, text);
        }
        files
    }

    fn path(&self, index: usize) -> PathBuf {
        self.dir.path().join(format!("{index}.yaml"))
    }

    fn write(&self, index: usize, text: &str) {
        fs::write(self.path(index), text).unwrap();
    }

    fn error(&mut self) -> RuntimeError {
        match self.loader.poll() {
            Poll::Failed(error) => error,
            other => panic!("expected a failure, got {other:?}"),
        }
    }
}

fn config(mirror_enabled: Option<bool>, primary: Option<&str>) -> RuntimeConfig {
    RuntimeConfig {
        multi_kv_config: MultiKvConfig { mirror_enabled, primary: primary.map(|name| name.parse().unwrap()) },
    }
}

fn parse(text: &str) -> Result<RuntimeConfig, RuntimeError> {
    RuntimeConfig::parse(text.as_bytes(), Path::new("r.yaml"))
}

#[test]
fn later_files_override_earlier_ones_key_by_key() {
    for (files, mirror, primary) in [
        (
            vec!["multi_kv_config: {mirror_enabled: true}", "multi_kv_config: {primary: consul}"],
            Some(true),
            Some("consul"),
        ),
        (
            vec!["multi_kv_config: {primary: consul}", "multi_kv_config: {primary: memberlist}"],
            None,
            Some("memberlist"),
        ),
        // Neither a null section nor an empty file clears earlier values.
        (vec!["multi_kv_config: {primary: consul}", "multi_kv_config:"], None, Some("consul")),
        (vec!["multi_kv_config: {primary: consul}", ""], None, Some("consul")),
        (vec!["multi_kv_config:", "multi_kv_config: {primary: consul}"], None, Some("consul")),
        // A null value in a later file clears the earlier file's value.
        (
            vec!["multi_kv_config: {primary: consul, mirror_enabled: true}", "multi_kv_config: {primary: }"],
            Some(true),
            None,
        ),
        (vec!["multi_kv_config: {primary: consul}", "multi_kv_config: {primary: ''}"], None, None),
        (vec!["overrides: {a: 1}", "overrides: 5", "multi_kv_config: {mirror_enabled: false}"], Some(false), None),
    ] {
        let mut files = Files::new(&files);
        assert_eq!(files.loader.poll(), Poll::Changed(config(mirror, primary)));
    }
}

#[test]
fn a_mistake_in_one_file_fails_the_set_and_names_that_file() {
    let mut files = Files::new(&["multi_kv_config: {primary: consul}", "multi_kv_config: consul"]);
    let second = files.path(1);
    assert!(matches!(files.error(), RuntimeError::WrongType { file, .. } if file == second));
    assert_eq!(files.loader.last_good(), None);
}

#[test]
fn the_same_bytes_are_no_change() {
    let mut files = Files::new(&["multi_kv_config: {mirror_enabled: true}\n"]);
    assert_eq!(files.loader.hash(), "");
    assert_eq!(files.loader.poll(), Poll::Changed(config(Some(true), None)));
    assert_eq!(files.loader.poll(), Poll::Unchanged);
    // Rewrite the file with the same content.
    files.write(0, "multi_kv_config: {mirror_enabled: true}\n");
    assert_eq!(files.loader.poll(), Poll::Unchanged);
    let before = files.loader.hash();
    files.write(0, "multi_kv_config: {mirror_enabled: false}\n");
    assert_eq!(files.loader.poll(), Poll::Changed(config(Some(false), None)));
    assert_ne!(files.loader.hash(), before);
}

#[test]
fn emptied_file_resets_to_defaults_without_an_error() {
    let mut files = Files::new(&["multi_kv_config: {primary: memberlist}"]);
    assert_eq!(files.loader.poll(), Poll::Changed(config(None, Some("memberlist"))));
    files.write(0, "");
    assert_eq!(files.loader.poll(), Poll::Changed(RuntimeConfig::default()));
    assert!(files.loader.healthy());
}

#[test]
fn a_bad_file_keeps_the_last_good_one_until_it_is_good_again() {
    let good = "multi_kv_config: {primary: consul}\n";
    let mut files = Files::new(&[good]);
    assert_eq!(files.loader.poll(), Poll::Changed(config(None, Some("consul"))));
    let hash = files.loader.hash();
    files.write(0, "multi_kv_config: {primary: consul");
    let error = files.error();
    assert!(matches!(error, RuntimeError::Syntax { .. }));
    assert_eq!((files.loader.healthy(), files.loader.last_error()), (false, Some(&error)));
    assert_eq!((files.loader.last_good(), files.loader.hash()), (Some(&config(None, Some("consul"))), hash.clone()));
    // A repeated failure is reported again.
    assert_eq!(files.error(), error);
    // Restoring the last good content is not a change, but makes the loader healthy.
    files.write(0, good);
    assert_eq!(files.loader.poll(), Poll::Unchanged);
    assert_eq!((files.loader.healthy(), files.loader.last_error(), files.loader.hash()), (true, None, hash));
    files.write(0, "multi_kv_config: {primary: memberlist}");
    assert_eq!(files.loader.poll(), Poll::Changed(config(None, Some("memberlist"))));
}

#[test]
fn a_missing_file_a_forbidden_one_and_a_huge_one_are_told_apart() {
    let mut files = Files::new(&["multi_kv_config: {primary: consul}"]);
    assert!(matches!(files.loader.poll(), Poll::Changed(_)));
    let path = files.path(0);
    fs::remove_file(&path).unwrap();
    assert_eq!(files.error(), RuntimeError::File(FileError::NotFound { file: path.clone() }));
    fs::create_dir(&path).unwrap();
    assert!(matches!(files.error(), RuntimeError::File(FileError::Unreadable { .. })));
    fs::remove_dir(&path).unwrap();
    fs::File::create(&path).unwrap().set_len(MAX_RUNTIME_FILE_BYTES + 1).unwrap();
    assert_eq!(
        files.error(),
        RuntimeError::File(FileError::TooLarge { file: path.clone(), limit: MAX_RUNTIME_FILE_BYTES })
    );
    assert_eq!(files.loader.last_good(), Some(&config(None, Some("consul"))));
}

#[cfg(unix)]
#[test]
fn unreadable_file_is_a_permission_error() {
    use std::os::unix::fs::PermissionsExt;
    let mut files = Files::new(&["multi_kv_config: {}"]);
    let path = files.path(0);
    fs::set_permissions(&path, fs::Permissions::from_mode(0o000)).unwrap();
    // Skip the check if the file is still readable, as it is for root.
    if fs::read(&path).is_err() {
        assert_eq!(files.error(), RuntimeError::File(FileError::Permission { file: path }));
    }
}

#[test]
fn a_store_that_this_node_does_not_have_is_refused() {
    let mut files = Files::new(&["multi_kv_config: {primary: memberlist}"]);
    let mut kv = crate::config::KvConfig::default();
    kv.set_multi(StoreName::CONSUL, StoreName::MEMBERLIST);
    files.loader = files.loader.clone().for_node(&kv);
    assert_eq!(files.loader.poll(), Poll::Changed(config(None, Some("memberlist"))));
    files.write(0, "multi_kv_config: {primary: inmemory, mirror_enabled: true}");
    let error = files.error().to_string();
    assert!(error.contains("no store `inmemory`; use one of consul, memberlist"), "{error}");
    assert_eq!(files.loader.last_good(), Some(&config(None, Some("memberlist"))));
}

#[test]
fn without_files_there_is_nothing_to_load_and_nothing_wrong() {
    let mut loader = RuntimeLoader::new(Vec::new());
    assert_eq!(loader.poll(), Poll::Unchanged);
    assert!(loader.healthy() && loader.last_good().is_none());
}

#[test]
fn the_hash_depends_on_names_and_order() {
    let hash = |names: [&str; 2]| {
        let dir = Path::new("/proc/self");
        let mut loader = RuntimeLoader::new(names.iter().map(|name| dir.join(name)).collect());
        let _ = loader.poll();
        loader.hash()
    };
    // Nothing good was loaded, so there is no hash to compare with other nodes.
    assert_eq!(hash(["none-a", "none-b"]), "");
    let dir = TempDir::new().unwrap();
    for name in ["a", "b"] {
        fs::write(dir.path().join(name), format!("section_{name}: 1")).unwrap();
    }
    let hashes: Vec<String> = [["a", "b"], ["b", "a"], ["a", "a"], ["a", "b"]]
        .iter()
        .map(|names| {
            let mut loader = RuntimeLoader::new(names.iter().map(|name| dir.path().join(name)).collect());
            assert!(matches!(loader.poll(), Poll::Changed(_)));
            loader.hash()
        })
        .collect();
    assert_eq!(hashes[0], hashes[3]);
    assert!(hashes[0] != hashes[1] && hashes[0] != hashes[2]);
    assert_eq!(hashes[0].len(), 64);
}

/// Kubernetes mounts a ConfigMap with the symbolic links `runtime.yaml -> ..data/runtime.yaml` and
/// `..data -> ..2026_1`. An update renames a new `..data` link over the old one.
#[cfg(unix)]
#[test]
fn the_swap_of_a_config_map_is_seen() {
    use std::os::unix::fs::symlink;
    let dir = TempDir::new().unwrap();
    let at = |name: &str| dir.path().join(name);
    for (version, text) in
        [("..1", "multi_kv_config: {primary: consul}"), ("..2", "multi_kv_config: {primary: memberlist}")]
    {
        fs::create_dir(at(version)).unwrap();
        fs::write(at(version).join("runtime.yaml"), text).unwrap();
    }
    symlink("..1", at("..data")).unwrap();
    symlink("..data/runtime.yaml", at("runtime.yaml")).unwrap();
    let mut loader = RuntimeLoader::new(vec![at("runtime.yaml")]);
    assert_eq!(loader.poll(), Poll::Changed(config(None, Some("consul"))));
    symlink("..2", at("..data_tmp")).unwrap();
    fs::rename(at("..data_tmp"), at("..data")).unwrap();
    fs::remove_dir_all(at("..1")).unwrap();
    assert_eq!(loader.poll(), Poll::Changed(config(None, Some("memberlist"))));
    fs::remove_file(at("..data")).unwrap();
    assert!(matches!(loader.poll(), Poll::Failed(RuntimeError::File(FileError::NotFound { .. }))));
}
