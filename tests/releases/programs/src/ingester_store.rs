//! Checks the store, the import of an old log, and the code of `docs/replication.md`.

#![allow(clippy::unwrap_used)]

mod import;
mod profiles;

use crate::ingester::store::Store;
use annulus::rows::{Row, RowKey, RowStore as _};
use annulus::testing::check_row_store;
use serde::{Deserialize, Serialize};

use self::profiles::{Profile, example_version};

/// A row that cannot be decoded as a [`Profile`].
#[derive(Serialize, Deserialize)]
struct Damaged(RowKey);

impl Row for Damaged {
    fn key(&self) -> RowKey {
        self.0.clone()
    }

    fn merge(&mut self, _: Self) {}
}

#[tokio::test]
async fn the_store_passes_the_suite() {
    let directory = tempfile::tempdir().unwrap();
    let open = async |name: &str| Store::<Profile>::open(&directory.path().join(name)).unwrap();
    let damage = async |name: &str, tenant: &str, key: &RowKey| {
        let store = Store::open(&directory.path().join(name)).unwrap();
        store.merge(tenant, vec![Damaged(key.clone())]).await.unwrap();
        true
    };
    check_row_store(open, example_version, damage).await.unwrap();
}

#[tokio::test]
async fn removing_the_record_keeps_the_rows() {
    let directory = tempfile::tempdir().unwrap();
    let store = Store::open(&directory.path().join("store")).unwrap();
    store.merge("shop", vec![example_version("alice", 0)]).await.unwrap();
    store.save_record(vec![1]).await.unwrap();
    assert_eq!(store.load_record().await.unwrap(), Some(vec![1]));

    store.remove_record().await.unwrap();
    assert_eq!(store.load_record().await.unwrap(), None);
    assert_eq!(store.scan("shop", &RowKey::default(), 10).await.unwrap(), [Ok(example_version("alice", 0))]);
}
