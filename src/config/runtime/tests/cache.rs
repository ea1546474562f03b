//! Tests of the on-disk cache of the last good runtime configuration.

use sha2::{Digest, Sha256};

use super::*;

#[test]
fn cache_round_trips_and_is_replaced_atomically() {
    let dir = TempDir::new().unwrap();
    assert!(load_last_good(dir.path(), &[]).unwrap().is_none());
    for config in [config(Some(true), Some("memberlist")), config(None, None), config(Some(false), None)] {
        save_last_good(dir.path(), &config, &[]).unwrap();
        assert_eq!(load_last_good(dir.path(), &[]).unwrap(), Some(config));
    }
    let names: Vec<_> = fs::read_dir(dir.path()).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    assert_eq!(names, [CACHE_FILE]);
}

#[test]
fn the_cache_remembers_which_primary_was_named_last() {
    let dir = TempDir::new().unwrap();
    assert!(last_named_primary(dir.path(), &[]).unwrap().is_none());
    for (primary, last) in [
        (None, None),
        (Some("memberlist"), Some("memberlist")),
        (None, Some("memberlist")),
        (None, Some("memberlist")),
        (Some("consul"), Some("consul")),
        (None, Some("consul")),
    ] {
        let config = config(None, primary);
        save_last_good(dir.path(), &config, &[]).unwrap();
        assert_eq!(last_named_primary(dir.path(), &[]).unwrap().as_ref().map(StoreName::as_str), last);
        assert_eq!(
            load_last_good(dir.path(), &[]).unwrap(),
            Some(config),
            "the last primary is not part of the config"
        );
    }
    fs::write(dir.path().join(CACHE_FILE), "# last primary: etcd\n").unwrap();
    assert!(last_named_primary(dir.path(), &[]).is_err(), "a file without a checksum is rejected");
}

#[test]
fn a_damaged_cache_is_refused() {
    let dir = TempDir::new().unwrap();
    let file = dir.path().join(CACHE_FILE);
    save_last_good(dir.path(), &config(Some(true), Some("memberlist")), &[]).unwrap();
    let whole = fs::read(&file).unwrap();
    for cut in 0..whole.len() {
        fs::write(&file, &whole[..cut]).unwrap();
        assert!(matches!(load_last_good(dir.path(), &[]), Err(CacheError::Damaged { .. })), "cut at {cut}");
    }
    for at in 0..whole.len() {
        let mut flipped = whole.clone();
        flipped[at] ^= 1;
        fs::write(&file, &flipped).unwrap();
        assert!(load_last_good(dir.path(), &[]).is_err(), "bit flipped at {at}");
    }
    fs::write(&file, &whole).unwrap();
    assert!(load_last_good(dir.path(), &[]).unwrap().is_some());
}

#[test]
fn a_cache_of_a_newer_version_is_refused_with_the_reason() {
    let dir = TempDir::new().unwrap();
    let body = config(None, Some("memberlist")).to_yaml().replace("memberlist", "quantum");
    let sum = hex::encode(Sha256::digest(&body));
    fs::write(dir.path().join(CACHE_FILE), format!("{body}# sha256: {sum}\n")).unwrap();
    assert!(matches!(load_last_good(dir.path(), &[]), Err(CacheError::Content(RuntimeError::UnknownStore { .. }))));
}

#[test]
fn a_cache_directory_that_does_not_exist_is_an_error_when_saving() {
    let dir = TempDir::new().unwrap();
    let error = save_last_good(&dir.path().join("none"), &RuntimeConfig::default(), &[]).unwrap_err();
    assert!(error.to_string().contains("node.data_dir"), "{error}");
}
