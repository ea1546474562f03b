//! The service of `docs/replication.md`. The repository's `tests/tutorial.rs` checks that the guide shows this code.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io::{BufRead, Write};
use std::ops::Bound::{Excluded, Unbounded};

use annulus::config::RingConfig;
use annulus::rows::{DiskStore, Replicated, Row, RowKey, Tenant};
use annulus::{Config, Node};
use anyhow::{Context as _, Result, anyhow, ensure};
use futures_util::TryStreamExt as _;
use serde::{Deserialize, Serialize};

const RING: &str = "users";
const ROWS: &str = "profiles";

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Profile {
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

fn ring_config(has_store: bool) -> RingConfig {
    RingConfig::named(RING).with(|ring| {
        ring.join = has_store;
        ring.zone_awareness_enabled = true;
    })
}

async fn serve(node: &Node, store: DiskStore<Profile>) -> Result<Replicated<Profile>> {
    let ring = node.ring(RING).context("the ring is not configured")?;
    Ok(Replicated::builder(&ring, ROWS).start(store).await?)
}

#[expect(dead_code, reason = "a test cluster starts and stops its nodes by itself")]
async fn run_instance(sigterm: impl Future<Output = ()>) -> Result<()> {
    let mut config = Config::loader().file("annulus.yaml").environment().load()?.config;
    config.rings = vec![ring_config(true)];
    let store = DiskStore::open("data/profiles")?;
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

#[derive(Clone, Debug, PartialEq, PartialOrd, Serialize, Deserialize)]
struct Mail {
    inbox: String,
    number: u64,
    text: String,
}

/// Names sort by their bytes, so inverted numbers put the newest mail first.
fn name_of(number: u64) -> [u8; 8] {
    (!number).to_be_bytes()
}

impl Row for Mail {
    fn key(&self) -> RowKey {
        RowKey::in_group(&self.inbox, name_of(self.number))
    }

    fn merge(&mut self, other: Self) {
        if other > *self {
            *self = other;
        }
    }
}

/// Returns the newest mail, or the page after the one that ended with `last`.
async fn page(mail: &Tenant<Mail>, inbox: &str, last: Option<u64>) -> Result<Vec<Mail>> {
    let mut scan = mail.scan_group(inbox).limit(20);
    if let Some(last) = last {
        scan = scan.after(name_of(last));
    }
    Ok(scan.try_collect().await?)
}

async fn back_up(profiles: &Replicated<Profile>, file: &mut impl Write) -> Result<()> {
    let mut tenants = profiles.tenants();
    while let Some(tenant) = tenants.try_next().await? {
        let mut rows = profiles.tenant(&tenant).scan();
        while let Some(row) = rows.try_next().await? {
            writeln!(file, "{}", serde_json::to_string(&(&tenant, row))?)?;
        }
    }
    Ok(file.flush()?)
}

async fn restore(profiles: &Replicated<Profile>, file: impl BufRead) -> Result<()> {
    for line in file.lines() {
        let (tenant, row): (String, Profile) = serde_json::from_str(&line?)?;
        profiles.tenant(tenant).put(&[row]).await?;
    }
    Ok(())
}

use annulus::testing::{Cluster, Volume, check_row_store};

/// Returns one of six versions. They include deletions and ties.
fn example_version(name: &str, number: u8) -> Profile {
    let email = (!number.is_multiple_of(3)).then(|| format!("{number}@example.com"));
    Profile { name: name.into(), version: u64::from(number / 2), email }
}

#[tokio::test]
async fn the_row_follows_the_rules() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let open = async |name: &str| DiskStore::open(directory.path().join(name)).unwrap();
    Ok(check_row_store(open, example_version, async |_, _, _| false).await?)
}

#[test]
fn profiles_outlast_every_disk() -> Result<()> {
    // Node 3 is a gateway. The other nodes get an empty volume at each start.
    let mut cluster = Cluster::builder(4)
        .configure(|number, config| {
            config.node.zone = format!("zone-{number}");
            config.rings = vec![ring_config(number != 3)];
        })
        .build_with(|number, node| if number == 3 { node } else { node.replicated_rows(RING, ROWS) })
        .service(|node, host| async move {
            if host.number() != 3 {
                serve(&node, Volume::default().store()).await.unwrap();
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

/// Starts three instances, and returns the rows of the first.
fn start<R: Row>() -> (Cluster, Replicated<R>) {
    let started = std::rc::Rc::new(std::cell::OnceCell::new());
    let first = started.clone();
    let builder = Cluster::builder(3).build_with(|_, node| node.replicated_rows(annulus::testing::RING, ROWS));
    let builder = builder.service(move |node, _| {
        let first = first.clone();
        async move {
            let rows = Replicated::builder(&node.ring(annulus::testing::RING).unwrap(), ROWS);
            let _ = first.set(rows.start(Volume::default().store()).await.unwrap());
        }
    });
    let cluster = builder.start();
    cluster.until("the rows have started", || started.get().is_some());
    (cluster, started.get().unwrap().clone())
}

#[test]
fn mail_is_read_in_pages_from_the_newest() -> Result<()> {
    let (cluster, rows) = start();
    let tenant = rows.tenant("shop");
    let all = Vec::from_iter((0..30).rev().map(|number| Mail { inbox: "ann".into(), number, text: "hi".into() }));
    cluster.run(tenant.put(&all))?;
    assert_eq!(cluster.run(page(&tenant, "ann", None))?, all[..20]);
    assert_eq!(cluster.run(page(&tenant, "ann", Some(all[19].number)))?, all[20..]);
    Ok(())
}

#[test]
fn a_backup_restores_every_tenant() -> Result<()> {
    let mut backup = Vec::new();
    let (cluster, profiles) = start();
    for tenant in ["", "bank", "shop"] {
        cluster.run(profiles.tenant(tenant).put(&[example_version("alice", 1), example_version("bob", 3)]))?;
    }
    cluster.run(back_up(&profiles, &mut backup))?;
    assert_eq!(backup.lines().count(), 6);

    let mut restored = Vec::new();
    let (cluster, profiles) = start();
    cluster.run(restore(&profiles, backup.as_slice()))?;
    cluster.run(back_up(&profiles, &mut restored))?;
    assert_eq!(restored, backup);
    Ok(())
}

use annulus::rows::{RowStore, ScannedRow};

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

#[tokio::test]
async fn the_memory_store_breaks_only_the_rules_about_reopening() {
    let error = check_row_store(async |_| Memory::default(), example_version, async |_, _, _| false).await.unwrap_err();
    let rules: Vec<&str> = error.violations.iter().map(|violation| violation.rule).collect();
    assert_eq!(rules, ["reopening", "record"], "{error}");
}
