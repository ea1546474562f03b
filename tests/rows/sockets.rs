//! Rows on real threads and loopback sockets.

use std::sync::{Arc, Weak};
use std::time::Duration;

use annulus::config::StoreKind;
use annulus::rows::{Replicated, RowKey, RowStore, ScannedRow};
use annulus::stores::memory::Memory;
use annulus::testing::RING;
use annulus::{Config, Node};
use annulus_testkit::PortLease;
use annulus_testkit::rows::{MemoryDisk, TestRow};
use futures_util::TryStreamExt as _;

use super::fleet::{CLEAN, Fleet, NAME, TENANT};

/// A store that shows when it is dropped, like the lock of a file.
struct Opened(Arc<MemoryDisk>);

impl RowStore for Opened {
    type Row = TestRow;
    type Error = &'static str;

    async fn merge(&self, tenant: &str, rows: Vec<TestRow>) -> Result<(), Self::Error> {
        self.0.merge(tenant, rows).await
    }

    async fn scan(&self, tenant: &str, from: &RowKey, limit: usize) -> Result<Vec<ScannedRow<TestRow>>, Self::Error> {
        self.0.scan(tenant, from, limit).await
    }

    async fn remove(&self, tenant: &str, keys: Vec<RowKey>) -> Result<(), Self::Error> {
        self.0.remove(tenant, keys).await
    }

    async fn tenants(&self, after: &str, limit: usize) -> Result<Vec<String>, Self::Error> {
        self.0.tenants(after, limit).await
    }

    async fn load_record(&self) -> Result<Option<Vec<u8>>, Self::Error> {
        self.0.load_record().await
    }

    async fn save_record(&self, record: Vec<u8>) -> Result<(), Self::Error> {
        self.0.save_record(record).await
    }
}

struct Instance {
    node: Node,
    rows: Replicated<TestRow>,
    store: Weak<MemoryDisk>,
}

async fn instance(number: usize, memory: &Memory) -> Instance {
    let port = PortLease::new(1);
    let address = format!("127.0.0.1:{}", port.ports()[0]);
    let config = Config::builder(format!("node-{number}")).store(StoreKind::InMemory).address(&address).ring(RING);
    let config = config.bind("127.0.0.1".parse().unwrap(), 0);
    let config = config.with(|config| config.rings[0].min_ready_duration = Duration::ZERO).build().unwrap();
    let node = Node::builder(config).memory_store(memory.clone()).replicated_rows(RING, NAME).start().await.unwrap();
    let disk = Arc::new(MemoryDisk::new());
    let store = Arc::downgrade(&disk);
    port.release();
    let rows = Replicated::builder(&node.ring(RING).unwrap(), NAME).start(Opened(disk)).await.unwrap();
    Instance { node, rows, store }
}

#[test]
fn a_fleet_on_loopback_founds_itself_moves_rows_and_drops_the_stores_of_ended_nodes() {
    let test = async {
        let memory = Memory::new();
        let mut fleet = Vec::new();
        for number in 0..3 {
            fleet.push(instance(number, &memory).await);
        }
        let shop = fleet[0].rows.with_timeout(Duration::from_secs(60)).tenant(TENANT);
        shop.put(&Fleet::data()).await.unwrap();

        let joiner = instance(3, &memory).await;
        while joiner.rows.status().await.not_ready.is_some() {}
        assert_ne!(fleet[1].store.strong_count(), 0);
        assert_eq!(fleet[1].node.leave().await.unfinished, CLEAN);
        assert_eq!(fleet[1].store.strong_count(), 0);
        assert_eq!(joiner.store.upgrade().unwrap().rows(TENANT), Fleet::data());

        fleet[2].node.stop().await;
        assert_eq!(fleet[2].store.strong_count(), 0);
        let scan = shop.scan().try_collect::<Vec<_>>();
        let scanned = tokio::task::spawn_blocking(move || actix::System::new().block_on(scan)).await.unwrap();
        assert_eq!(scanned, Ok(Fleet::data()));
    };
    actix::System::new().block_on(async { tokio::time::timeout(Duration::from_secs(120), test).await.unwrap() });
}
