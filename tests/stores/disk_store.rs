//! The included store of replicated rows, on real files.

mod damage;
#[cfg(feature = "slow")]
mod slow;

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::process::Command;
use std::sync::LazyLock;

use annulus::rows::{DiskStore, Row, RowKey, RowStore as _};
use annulus::testing::{Volume, check_row_store};
use annulus_core::rows::model::any_store::Origin;
use annulus_core::rows::model::encoding::{Entry, MAX_ROW};
use annulus_core::rows::model::message::{TenantRows, Version};
use annulus_testkit::checks::releases::{recording, released};
use annulus_testkit::rows::TestRow;
use parking_lot::Mutex;
use rand::SeedableRng as _;
use rand::distr::{Alphanumeric, SampleString as _};
use rand::rngs::StdRng;

const TENANT: &str = "shop";

type Store = DiskStore<TestRow>;

/// The version of each row, by name.
type Versions = BTreeMap<String, u64>;

/// Returns a row with up to 1 MiB of padding, which cannot be compressed.
fn row(number: u64, version: u64, bytes: usize) -> TestRow {
    static NOISE: LazyLock<String> =
        LazyLock::new(|| Alphanumeric.sample_string(&mut StdRng::seed_from_u64(0), 2 << 20));
    let start = (number + version) as usize * 100_003 % (1 << 20);
    TestRow { padding: NOISE[start..][..bytes].to_owned(), ..TestRow::new(number.to_string(), version) }
}

async fn put(store: &Store, row: TestRow, acknowledged: &mut Versions) -> io::Result<()> {
    store.merge(TENANT, vec![row.clone()]).await?;
    acknowledged.insert(row.name, row.version);
    Ok(())
}

async fn versions(store: &Store) -> io::Result<Versions> {
    let mut versions = Versions::new();
    let mut from = RowKey::default();
    loop {
        let page = Vec::from_iter(store.scan(TENANT, &from, 100).await?.into_iter().map(Result::unwrap));
        let Some(last) = page.last() else { return Ok(versions) };
        from = RowKey::from_bytes([last.key().as_bytes(), &[0]].concat());
        versions.extend(page.into_iter().map(|row| (row.name, row.version)));
    }
}

#[track_caller]
fn assert_includes(found: &Versions, acknowledged: &Versions, context: &str) {
    let lost = acknowledged.iter().find(|(name, version)| found.get(*name) < Some(*version));
    assert_eq!(lost, None, "{context}");
}

fn run(program: &str, options: &str, paths: &[&Path]) {
    let status = Command::new(program).args(options.split_whitespace()).args(paths).status().unwrap();
    assert!(status.success(), "{program} {options} {paths:?}");
}

fn version(name: &str, number: u8) -> TestRow {
    TestRow { is_deleted: number % 2 == 1, ..TestRow::new(name, u64::from(number / 2)) }
}

/// The store checks whole blocks, so no damage makes a single row unreadable. `damage` covers it.
#[tokio::test]
async fn the_store_and_its_twin_pass_the_suite() {
    let directory = tempfile::tempdir().unwrap();
    let open = async |name: &str| Store::open(directory.path().join(name)).unwrap();
    check_row_store(open, version, async |_, _, _| false).await.unwrap();

    let volumes: Mutex<BTreeMap<String, Volume>> = Mutex::default();
    let open = async |name: &str| volumes.lock().entry(name.to_owned()).or_default().store();
    check_row_store(open, version, async |_, _, _| false).await.unwrap();
}

#[tokio::test]
async fn a_directory_has_one_store_and_a_restored_one_keeps_only_its_rows() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("new/rows");
    assert!(Store::open_restored(&path).unwrap_err().to_string().contains("it has no store"));
    let store = Store::open(&path).unwrap();
    let mut acknowledged = Versions::new();
    put(&store, row(1, 1, 0), &mut acknowledged).await.unwrap();
    store.save_record(vec![1]).await.unwrap();
    let error = Store::open_restored(&path).unwrap_err().to_string();
    assert!(error.contains("new/rows: another store has it open"), "{error}");
    drop(store);

    for open in [Store::open_restored, Store::open] {
        let store = open(path.clone()).unwrap();
        assert_eq!(store.load_record().await.unwrap(), None);
        assert_eq!(versions(&store).await.unwrap(), acknowledged);
    }
}

#[tokio::test]
async fn a_merge_that_panics_fails_only_its_row() {
    #[derive(serde::Serialize, serde::Deserialize)]
    struct Fragile {
        name: char,
        version: u8,
    }

    impl Row for Fragile {
        fn key(&self) -> RowKey {
            RowKey::new(self.name.to_string())
        }

        fn merge(&mut self, _: Self) {
            panic!("injected");
        }
    }

    let directory = tempfile::tempdir().unwrap();
    let store = DiskStore::open(directory.path()).unwrap();
    let put = async |name, version| store.merge(TENANT, vec![Fragile { name, version }]).await;
    put('a', 1).await.unwrap();
    let (second, other) = tokio::join!(put('a', 2), put('b', 1));
    assert!(second.unwrap_err().to_string().contains("its merge has panicked"));
    other.unwrap();
    put('c', 1).await.unwrap();
}

/// Enough rows that some are in the engine's tables, and the others in its journal.
fn released_rows() -> Vec<TestRow> {
    let mut rows = Vec::from_iter(TestRow::many(60).into_iter().map(|row| row.padded(100_000)));
    rows.sort_by_key(TestRow::key);
    rows
}

#[tokio::test]
async fn released_stores_keep_their_rows_and_their_record() {
    const TENANTS: [&str; 2] = ["", "grüß"];
    let logged = Entry::encode(&released_rows()[0], MAX_ROW).unwrap();
    if let Some(fixture) = recording("row-store.tar.gz") {
        let directory = tempfile::tempdir().unwrap();
        let store = Store::open(directory.path()).unwrap();
        for tenant in TENANTS {
            store.merge(tenant, [released_rows(), vec![TestRow::new("removed", 1)]].concat()).await.unwrap();
            store.remove(tenant, vec![RowKey::new("removed")]).await.unwrap();
        }
        store.save_record(b"record".to_vec()).await.unwrap();
        let store = store.into_any_store();
        let put = TenantRows { tenant: String::new(), rows: vec![logged.clone()] };
        assert_eq!(store.merge(vec![put], Origin::Client).await, Ok(vec![Ok(())]));
        store.save_notes(b"notes".to_vec()).await.unwrap();
        drop(store);
        let paths = [&fixture, Path::new("-C"), directory.path(), Path::new(".")];
        run("tar", "--sparse --numeric-owner -czf", &paths);
    }
    for fixture in released("row-store.tar.gz") {
        let directory = tempfile::tempdir().unwrap();
        run("tar", "-xzf", &[&fixture, Path::new("-C"), directory.path()]);
        let store = Store::open(directory.path()).unwrap();
        assert_eq!(store.load_record().await.unwrap().unwrap(), b"record");
        assert_eq!(store.tenants("", 9).await.unwrap(), TENANTS[1..]);
        for tenant in TENANTS {
            let found = store.scan(tenant, &RowKey::default(), 99).await.unwrap();
            assert!(Vec::from_iter(found.into_iter().map(Result::unwrap)) == released_rows());
        }
        let store = store.into_any_store();
        assert_eq!(store.load_notes().await.unwrap().unwrap(), b"notes");
        assert_eq!(store.count(TENANTS.map(str::to_owned).into()).await, Ok(Some(vec![60, 60])));
        let log = store.read_log(0..store.log_end().unwrap()).await.unwrap().unwrap();
        assert_eq!(log.writes[0].versions, [Version { key: logged.key().clone(), digest: logged.fingerprint("") }]);
    }
}
