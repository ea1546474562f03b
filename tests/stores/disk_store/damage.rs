//! Files that are damaged, and commits that a power cut has torn.

use std::fs;
use std::path::{Path, PathBuf};

use annulus::rows::RowStore as _;
use annulus_core::test_support::seeds::{repetitions, seeds};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use tempfile::TempDir;

use super::{Store, Versions, assert_includes, put, row, run, versions};

const JOURNAL: &str = "tables/0.jnl";

/// Returns a closed store whose rows are partly in the engine's tables, and partly in its journal.
async fn filled() -> (TempDir, Versions) {
    let directory = tempfile::tempdir().unwrap();
    let store = Store::open(directory.path()).unwrap();
    let mut acknowledged = Versions::new();
    store.save_record(vec![7]).await.unwrap();
    for version in 0..300 {
        put(&store, row(version % 200, version, if version % 3 == 0 { 90_000 } else { 9 }), &mut acknowledged)
            .await
            .unwrap();
    }
    drop(store);
    // This removes the zeros at the end of the journal.
    drop(Store::open(directory.path()).unwrap());
    (directory, acknowledged)
}

fn copy_of(directory: &Path) -> TempDir {
    let copy = tempfile::tempdir().unwrap();
    run("cp", "-R", &[&directory.join("."), copy.path()]);
    copy
}

fn files_in(directory: &Path) -> Vec<PathBuf> {
    let mut paths = Vec::from_iter(fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()));
    paths.sort();
    paths.into_iter().flat_map(|path| if path.is_dir() { files_in(&path) } else { vec![path] }).collect()
}

/// Returns a description of the damage.
fn damage(directory: &Path, rng: &mut StdRng) -> String {
    let files = files_in(directory);
    let weight = |file: &PathBuf| (fs::metadata(file).unwrap().len() as f64).powf(0.4);
    let file = files.choose_weighted(rng, weight).unwrap();
    let mut bytes = fs::read(file).unwrap();
    let at = rng.random_range(0..bytes.len());
    let kind = *["flipped", "zeroed", "cut", "deleted"].choose(rng).unwrap();
    match kind {
        "flipped" => bytes[at] ^= 1 << rng.random_range(0..8),
        "zeroed" => bytes.iter_mut().skip(at).take(4096).for_each(|byte| *byte = 0),
        _ => bytes.truncate(at),
    }
    if kind == "deleted" { fs::remove_file(file) } else { fs::write(file, bytes) }.unwrap();
    format!("{} is {kind} at byte {at}", file.display())
}

#[tokio::test]
async fn a_damaged_store_has_every_row_or_says_that_it_is_damaged() {
    let (original, acknowledged) = filled().await;
    let mut noticed = 0;
    for seed in seeds(0..repetitions(20, 1000)) {
        let directory = copy_of(original.path());
        let damage = damage(directory.path(), &mut StdRng::seed_from_u64(seed));
        // A first attempt must not make the second one look healthy.
        for _ in 0..2 {
            let read = async {
                let store = Store::open(directory.path())?;
                assert_eq!(store.load_record().await?, Some(vec![7]), "seed {seed}: {damage}");
                versions(&store).await
            };
            match read.await {
                Ok(found) => assert_eq!(found, acknowledged, "seed {seed}: {damage}"),
                Err(error) => {
                    assert!(error.to_string().contains("the store is damaged"), "seed {seed}: {damage}: {error}");
                    noticed += 1;
                }
            }
        }
    }
    println!("{noticed} attempts have noticed the damage");
}

#[tokio::test]
async fn a_store_that_has_lost_the_end_of_its_journal_opens_only_as_a_new_disk() {
    let (directory, acknowledged) = filled().await;
    let journal = fs::File::options().write(true).open(directory.path().join(JOURNAL)).unwrap();
    journal.set_len(journal.metadata().unwrap().len() - 1).unwrap();
    let error = Store::open(directory.path()).unwrap_err().to_string();
    assert!(error.contains("it has lost writes that it had acknowledged"), "{error}");

    drop(Store::open_restored(directory.path()).unwrap());
    let store = Store::open(directory.path()).unwrap();
    assert_eq!(store.load_record().await.unwrap(), None);
    assert_eq!(versions(&store).await.unwrap().len(), acknowledged.len());
}

#[tokio::test]
async fn a_commit_that_a_power_cut_has_torn_loses_no_earlier_one() {
    const SECTOR: usize = 512;
    let directory = tempfile::tempdir().unwrap();
    let mut acknowledged = Versions::new();
    put(&Store::open(directory.path()).unwrap(), row(0, 1, 700), &mut acknowledged).await.unwrap();
    drop(Store::open(directory.path()).unwrap());
    let before = copy_of(directory.path());
    let synced = fs::read(before.path().join(JOURNAL)).unwrap().len();
    let rows = Vec::from_iter((1..4).map(|number| row(number, 1, 2000)));
    Store::open(directory.path()).unwrap().merge(super::TENANT, rows).await.unwrap();
    let journal = fs::read(directory.path().join(JOURNAL)).unwrap();

    for seed in seeds(0..repetitions(20, 500)) {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut torn = journal.clone();
        for sector in (0..torn.len().div_ceil(SECTOR)).filter(|_| rng.random_ratio(1, 10)) {
            let unwritten = torn.iter_mut().take((sector + 1) * SECTOR).skip(synced.max(sector * SECTOR));
            unwritten.for_each(|byte| *byte = 0);
        }
        let after = copy_of(before.path());
        fs::write(after.path().join(JOURNAL), torn).unwrap();

        let mut acknowledged = acknowledged.clone();
        put(&Store::open(after.path()).unwrap(), row(9, 1, 0), &mut acknowledged).await.unwrap();
        let found = versions(&Store::open(after.path()).unwrap()).await.unwrap();
        assert_includes(&found, &acknowledged, &format!("seed {seed}"));
    }
}
