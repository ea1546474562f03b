//! The service of `docs/replication.md`. The repository's `tests/tutorial.rs` checks that the guide shows this code.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::ops::Bound::{Excluded, Unbounded};

use annulus::config::RingConfig;
use annulus::rows::{Replicated, Row, RowKey, RowStore, ScannedRow};
use annulus::{Config, Node};
use anyhow::{Context as _, Result, anyhow, ensure};
use futures_util::TryStreamExt as _;
use serde::{Deserialize, Serialize};

const RING: &str = "users";
const ROWS: &str = "profiles";

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Profile {
    name: String,
    version: u64,
    /// `None` marks a deleted profile.
    email: Option<String>,
}

impl Row for Profile {
    fn key(&self) -> RowKey {
        RowKey::new(&self.name)
    }

    fn merge(&mut self, other: Self) {
        // The content breaks ties, so that all replicas choose the same version.
        if (other.version, &other.email) > (self.version, &self.email) {
            *self = other;
        }
    }
}

#[derive(Default)]
struct Memory {
    tenants: parking_lot::Mutex<BTreeMap<String, BTreeMap<RowKey, Profile>>>,
    record: parking_lot::Mutex<Option<Vec<u8>>>,
}

impl RowStore for Memory {
    type Row = Profile;
    type Error = Infallible;

    async fn merge(&self, tenant: &str, rows: Vec<Profile>) -> Result<(), Infallible> {
        let mut tenants = self.tenants.lock();
        let stored = tenants.entry(tenant.to_owned()).or_default();
        for mut row in rows {
            if let Some(earlier) = stored.remove(&row.key()) {
                row.merge(earlier);
            }
            stored.insert(row.key(), row);
        }
        Ok(())
    }

    async fn scan(&self, tenant: &str, from: &RowKey, limit: usize) -> Result<Vec<ScannedRow<Profile>>, Infallible> {
        let tenants = self.tenants.lock();
        let rows = tenants.get(tenant).into_iter().flat_map(|stored| stored.range(from..));
        Ok(rows.take(limit).map(|(_, row)| Ok(row.clone())).collect())
    }

    async fn remove(&self, tenant: &str, keys: Vec<RowKey>) -> Result<(), Infallible> {
        if let Some(stored) = self.tenants.lock().get_mut(tenant) {
            keys.iter().for_each(|key| _ = stored.remove(key));
        }
        Ok(())
    }

    async fn tenants(&self, after: &str, limit: usize) -> Result<Vec<String>, Infallible> {
        let tenants = self.tenants.lock();
        Ok(tenants.range::<str, _>((Excluded(after), Unbounded)).take(limit).map(|(name, _)| name.clone()).collect())
    }

    async fn load_record(&self) -> Result<Option<Vec<u8>>, Infallible> {
        Ok(self.record.lock().clone())
    }

    async fn save_record(&self, record: Vec<u8>) -> Result<(), Infallible> {
        *self.record.lock() = Some(record);
        Ok(())
    }
}

fn ring_config(has_store: bool) -> RingConfig {
    RingConfig::named(RING).with(|ring| {
        ring.join = has_store;
        ring.zone_awareness_enabled = true;
    })
}

async fn serve(node: &Node, store: impl RowStore<Row = Profile>) -> Result<Replicated<Profile>> {
    let ring = node.ring(RING).context("the ring is not configured")?;
    Ok(Replicated::builder(&ring, ROWS).start(store).await?)
}

#[expect(dead_code, reason = "a test cluster starts and stops its nodes by itself")]
async fn run_instance(store: impl RowStore<Row = Profile>, sigterm: impl Future<Output = ()>) -> Result<()> {
    let mut config = Config::loader().file("annulus.yaml").environment().load()?.config;
    config.rings = vec![ring_config(true)];
    let node = Node::builder(config).replicated_rows(RING, ROWS).serve().await?;
    let _profiles = serve(&node, store).await?;

    let report = node.run_until(sigterm).await.map_err(|exit| anyhow!("{exit}"))?;
    ensure!(report.unfinished.is_empty(), "the node did not leave cleanly: {}", report.unfinished.join("; "));
    Ok(())
}

fn gateway(node: &Node) -> Result<Replicated<Profile>> {
    let ring = node.ring(RING).context("the ring is not configured")?;
    Ok(Replicated::builder(&ring, ROWS).start_gateway()?)
}

async fn write_and_read(profiles: &Replicated<Profile>) -> Result<()> {
    let shop = profiles.tenant("shop");
    let alice = Profile { name: "alice".into(), version: 1, email: Some("alice@example.com".into()) };
    let bob = Profile { name: "bob".into(), ..alice.clone() };
    shop.put(&[alice.clone(), bob.clone()]).await?;
    assert_eq!(shop.get(RowKey::new("alice")).await?, Some(alice));

    // Delete a profile, and hide it after the read.
    shop.put(&[Profile { version: 2, email: None, ..bob }]).await?;
    let mut all: Vec<Profile> = shop.scan().try_collect().await?;
    all.retain(|profile| profile.email.is_some());
    assert_eq!(all.len(), 1);
    Ok(())
}

use annulus::testing::{Cluster, check_row_store};

/// Returns one of six versions. They include deletions and ties.
pub(crate) fn example_version(name: &str, number: u8) -> Profile {
    let email = (!number.is_multiple_of(3)).then(|| format!("{number}@example.com"));
    Profile { name: name.into(), version: u64::from(number / 2), email }
}

#[tokio::test]
async fn the_memory_store_breaks_only_the_rules_about_reopening() {
    let error = check_row_store(async |_| Memory::default(), example_version, async |_, _, _| false).await.unwrap_err();
    let rules: Vec<&str> = error.violations.iter().map(|violation| violation.rule).collect();
    assert_eq!(rules, ["reopening", "record"], "{error}");
}

#[tokio::test]
async fn the_store_follows_the_rules() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let open = async |name: &str| crate::ingester::store::Store::open(&directory.path().join(name)).unwrap();
    Ok(check_row_store(open, example_version, async |_, _, _| false).await?)
}

#[test]
fn profiles_outlast_every_disk() -> Result<()> {
    // Node 3 is a gateway. The other nodes get an empty store at each start.
    let mut cluster = Cluster::builder(4)
        .configure(|number, config| {
            config.node.zone = format!("zone-{number}");
            config.rings = vec![ring_config(number != 3)];
        })
        .build_with(|number, node| if number == 3 { node } else { node.replicated_rows(RING, ROWS) })
        .service(|node, host| async move {
            if host.number() != 3 {
                serve(&node, Memory::default()).await.unwrap();
            }
        })
        .start();
    let profiles = cluster.run(async { gateway(cluster.node(3)) })?;
    cluster.run(write_and_read(&profiles))?;

    for number in 0..3 {
        cluster.kill(number);
        cluster.restart(number);
        cluster.until("it has its rows", || cluster.node(number).ready().is_ok());
    }
    assert!(cluster.run(profiles.tenant("shop").get(RowKey::new("alice")))?.is_some());
    Ok(())
}
