//! Checks that the service starts from the disks that each release wrote, in virtual time.
//!
//! The repository's `tests/releases/COMMIT/ingester` holds the file `lines.redb` of three ingesters.

#![allow(clippy::unwrap_used)]

use std::cell::OnceCell;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use annulus::rows::{Replicated, Row as _, RowKey, RowStore as _, ShardSizes};
use annulus::testing::{Cluster, RING};
use annulus_testkit::checks::releases::{recording, released};
use flate2::Compression;
use flate2::read::{GzDecoder, GzEncoder};
use futures_util::TryStreamExt as _;
use ingester::line::Line;
use ingester::replication::ROWS;
use ingester::store::Store;
use tempfile::TempDir;

const INGESTERS: usize = 3;
const TENANTS: [&str; 2] = ["bank", "shop"];
const MINUTE: Duration = Duration::from_secs(60);

/// Returns a tenant's lines, in the order of their keys.
fn lines(tenant: &str) -> Vec<Line> {
    let line = |time| Line { time, stream: format!("stream-{}", time % 3), text: format!("grüß {tenant}\n") };
    let mut lines: Vec<Line> = (0..10).map(line).collect();
    lines.sort_by_key(Line::key);
    lines
}

fn disk(directory: &Path, number: usize) -> PathBuf {
    directory.join(format!("{number}.redb"))
}

fn packed_disk(fixture: &Path, number: usize) -> PathBuf {
    disk(fixture, number).with_added_extension("gz")
}

/// Ingesters in three zones, which do not found a layout by themselves.
struct Fleet {
    lines: Replicated<Line>,
    cluster: Cluster,
}

impl Fleet {
    fn start(directory: &Path) -> Self {
        let builder = Cluster::builder(0).without_sockets().configure(|number, config| {
            config.node.zone = format!("zone-{number}");
            config.rings[0].zone_awareness_enabled = true;
            config.rings[0].num_tokens = 8;
            config.memberlist.encryption_keys = vec!["AAECAwQFBgcICQoLDA0ODw==".into()];
        });
        let builder = builder.build_with(|_, node| node.like_production().replicated_rows(RING, ROWS));
        let directory = directory.to_owned();
        let started = Rc::new(OnceCell::new());
        let first = started.clone();
        let builder = builder.service(move |node, host| {
            let store = Store::<Line>::open(&disk(&directory, host.number())).unwrap();
            let first = first.clone();
            async move {
                let lines = Replicated::builder(&node.ring(RING).unwrap(), ROWS).start(store).await.unwrap();
                first.get_or_init(|| lines.with_timeout(MINUTE));
            }
        });
        let mut cluster = builder.start();
        for _ in 0..INGESTERS {
            cluster.add();
        }
        cluster.advance(MINUTE);
        Self { lines: started.get().unwrap().clone(), cluster }
    }
}

fn record(fixture: &Path) {
    let directory = TempDir::new().unwrap();
    let fleet = Fleet::start(directory.path());
    fleet.cluster.run(fleet.lines.found(ShardSizes::default())).unwrap();
    for tenant in TENANTS {
        fleet.cluster.run(fleet.lines.tenant(tenant).put(&lines(tenant))).unwrap();
    }
    fleet.cluster.advance(MINUTE);
    drop(fleet);

    fs::create_dir_all(fixture).unwrap();
    for number in 0..INGESTERS {
        let mut packed = GzEncoder::new(File::open(disk(directory.path(), number)).unwrap(), Compression::best());
        io::copy(&mut packed, &mut File::create(packed_disk(fixture, number)).unwrap()).unwrap();
    }
}

#[test]
fn released_disks_keep_their_lines_and_need_no_founding() {
    if let Some(fixture) = recording("ingester") {
        record(&fixture);
    }
    for fixture in released("ingester") {
        let directory = TempDir::new().unwrap();
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        for number in 0..INGESTERS {
            let file = disk(directory.path(), number);
            let mut unpacked = GzDecoder::new(File::open(packed_disk(&fixture, number)).unwrap());
            io::copy(&mut unpacked, &mut File::create(&file).unwrap()).unwrap();
            let store = Store::<Line>::open(&file).unwrap();
            for tenant in TENANTS {
                for line in lines(tenant) {
                    let found = runtime.block_on(store.scan(tenant, &line.key(), 1)).unwrap();
                    assert_eq!(found, [Ok(line)], "the key of a line has changed");
                }
                let all = runtime.block_on(store.scan(tenant, &RowKey::default(), usize::MAX)).unwrap();
                assert_eq!(all.len(), lines(tenant).len());
            }
        }

        let fleet = Fleet::start(directory.path());
        for tenant in TENANTS {
            let found: Vec<Line> = fleet.cluster.run(fleet.lines.tenant(tenant).scan().try_collect()).unwrap();
            assert_eq!(found, lines(tenant));
        }
    }
}
