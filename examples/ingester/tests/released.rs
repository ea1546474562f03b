//! Checks that the service starts from the disks that 0.2.0 wrote.
//!
//! The repository's `tests/releases/COMMIT/ingester` holds the file `lines.redb` of three ingesters.

#![allow(clippy::unwrap_used)]

use std::cell::OnceCell;
use std::fs::File;
use std::io;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use annulus::rows::{Replicated, Row as _, RowKey, RowStore as _};
use annulus::testing::{Cluster, RING, Volume};
use annulus_testkit::checks::releases::released;
use flate2::read::GzDecoder;
use futures_util::TryStreamExt as _;
use ingester::import::{import_redb, open_store};
use ingester::line::Line;
use ingester::replication::ROWS;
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

/// Returns a folder with the file of an ingester.
fn unpack(fixture: &Path, number: usize) -> TempDir {
    let folder = TempDir::new().unwrap();
    let mut unpacked = GzDecoder::new(File::open(fixture.join(format!("{number}.redb.gz"))).unwrap());
    io::copy(&mut unpacked, &mut File::create(folder.path().join("lines.redb")).unwrap()).unwrap();
    folder
}

/// Ingesters in three zones, which do not found a layout by themselves.
struct Fleet {
    lines: Replicated<Line>,
    cluster: Cluster,
}

impl Fleet {
    fn start(volumes: [Volume; INGESTERS]) -> Self {
        let builder = Cluster::builder(0).without_sockets().configure(|number, config| {
            config.node.zone = format!("zone-{number}");
            config.rings[0].zone_awareness_enabled = true;
            config.rings[0].num_tokens = 8;
            config.memberlist.encryption_keys = vec!["AAECAwQFBgcICQoLDA0ODw==".into()];
        });
        let builder = builder.build_with(|_, node| node.like_production().replicated_rows(RING, ROWS));
        let started = Rc::new(OnceCell::new());
        let first = started.clone();
        let builder = builder.service(move |node, host| {
            let store = volumes[host.number()].store::<Line>();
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

#[tokio::test]
async fn a_released_disk_is_imported_whole_and_replaces_the_record_of_an_earlier_import() {
    for fixture in released("ingester") {
        let folder = unpack(&fixture, 0);
        let file = folder.path().join("lines.redb");
        let record = import_redb(&file, &Volume::default().store()).await.unwrap();
        assert!(record.is_some());
        for is_restored in [false, true, false] {
            drop(open_store(folder.path(), is_restored).await.unwrap());
            assert!(!file.exists());
            let store = open_store(folder.path(), false).await.unwrap();
            assert_eq!(store.load_record().await.unwrap(), record.clone().filter(|_| !is_restored));
            for tenant in TENANTS {
                let all = store.scan(tenant, &RowKey::default(), usize::MAX).await.unwrap();
                assert_eq!(all, Vec::from_iter(lines(tenant).into_iter().map(Ok)));
            }
            store.save_record(b"later".to_vec()).await.unwrap();
            std::fs::rename(file.with_added_extension("imported"), &file).unwrap();
        }
    }
}

#[test]
fn released_disks_keep_their_lines_and_need_no_founding() {
    for fixture in released("ingester") {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let volumes = std::array::from_fn(|number| {
            let volume = Volume::default();
            let store = volume.store();
            let folder = unpack(&fixture, number);
            let record = runtime.block_on(import_redb(&folder.path().join("lines.redb"), &store)).unwrap();
            runtime.block_on(store.save_record(record.unwrap())).unwrap();
            volume
        });
        let fleet = Fleet::start(volumes);
        for tenant in TENANTS {
            let found: Vec<Line> = fleet.cluster.run(fleet.lines.tenant(tenant).scan().try_collect()).unwrap();
            assert_eq!(found, lines(tenant));
        }
    }
}
