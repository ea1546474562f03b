//! Processes that are killed, and file systems that fill up, fail their syncs or lose power.
//!
//! The soak `row-store` runs the ignored tests. Those on ext4 need root, loop devices, `mkfs.ext4` and `xfs_io`.

use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, ErrorKind, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use annulus::rows::{RowKey, RowStore as _};
use annulus_core::test_support::seeds::repetitions;
use annulus_testkit::child_process::{ChildGuard, with_mounts};
use annulus_testkit::network::shell;
use annulus_testkit::{skip_or_fail, wait_until};
use futures_util::future::{join, join_all};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::{Store, TENANT, Versions, assert_includes, put, row, versions};

const DEADLINE: Duration = Duration::from_secs(120);

/// The variable that gives a copy of a test its directory.
const DIRECTORY: &str = "DISK_STORE_DIRECTORY";

/// Adds the arguments that run the current test again.
fn this_test<'a>(command: &'a mut Command, directory: &Path) -> &'a mut Command {
    let name = std::thread::current().name().unwrap().to_owned();
    command.args([&name, "--exact", "--include-ignored", "--nocapture"]).env(DIRECTORY, directory)
}

/// Returns a file system in memory in a copy of the test that has its own mounts. The original waits for that copy.
fn private_tmpfs(mebibytes: u64) -> Option<PathBuf> {
    if let Some(directory) = std::env::var_os(DIRECTORY) {
        return Some(directory.into());
    }
    let directory = tempfile::tempdir().unwrap();
    let mounts = format!(r#"mount -t tmpfs -o size={mebibytes}m tmpfs "$0""#);
    match with_mounts(&mounts, directory.path()) {
        Some(mut command) => {
            command.arg(std::env::current_exe().unwrap());
            command.envs(std::env::vars().filter(|(name, _)| name == "ANNULUS_SOAK"));
            assert!(this_test(&mut command, directory.path()).status().unwrap().success());
        }
        None => skip_or_fail("mount namespaces are not available"),
    }
    None
}

/// Takes all free space of a file system, and returns the file that has it.
fn fill(directory: &Path) -> PathBuf {
    let path = directory.join("filler");
    let error = io::copy(&mut io::repeat(1), &mut File::create(&path).unwrap()).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::StorageFull);
    path
}

/// Writes ever later versions of 1,000 rows from four tasks, until each has had an error.
async fn write_until_error(store: &Store, round: u64, acknowledge: impl Fn(u64, u64)) {
    let write = async |task: u64| {
        let mut rng = StdRng::seed_from_u64(round * 4 + task);
        for version in round << 20.. {
            let number = rng.random_range(0..1000);
            let bytes = if rng.random_ratio(1, 5) { 50_000 } else { 100 };
            if store.merge(TENANT, vec![row(number, version, bytes)]).await.is_err() {
                return;
            }
            acknowledge(number, version);
        }
    };
    join_all((0..4).map(write)).await;
}

fn raise(versions: &mut Versions, name: &str, version: u64) {
    let known = versions.entry(name.to_owned()).or_default();
    *known = version.max(*known);
}

#[tokio::test]
async fn kills_lose_no_acknowledged_row() {
    const ROUND: &str = "DISK_STORE_ROUND";
    if let Some(directory) = std::env::var_os(DIRECTORY) {
        let round = std::env::var(ROUND).unwrap().parse().unwrap();
        let acknowledge = |number, version| writeln!(io::stdout(), "\nstored {number} {version}").unwrap();
        return write_until_error(&Store::open(directory).unwrap(), round, acknowledge).await;
    }
    let directory = tempfile::tempdir().unwrap();
    let mut acknowledged = Versions::new();
    for round in 0..repetitions(10, 200) {
        let mut command = Command::new(std::env::current_exe().unwrap());
        this_test(&mut command, directory.path()).env(ROUND, round.to_string()).stdout(Stdio::piped());
        let mut child = ChildGuard::from(command.spawn().unwrap());
        let lines = BufReader::new(child.stdout.take().unwrap()).lines().map(Result::unwrap);
        let last = StdRng::seed_from_u64(round).random_range(1..800);
        let mut count = 0;
        for line in lines {
            let ["stored", name, version] = line.split(' ').collect::<Vec<_>>()[..] else { continue };
            raise(&mut acknowledged, name, version.parse().unwrap());
            count += 1;
            if count == last {
                child.stop();
            }
        }
        assert!(count >= last, "the writer has failed");
        let found = versions(&Store::open(directory.path()).unwrap()).await.unwrap();
        assert_includes(&found, &acknowledged, &format!("kill {round}"));
    }
}

#[tokio::test]
async fn a_full_file_system_refuses_rows_until_removals_or_other_files_make_room() {
    let Some(directory) = private_tmpfs(300) else { return };
    let path = directory.join("rows");
    let store = Store::open(&path).unwrap();
    let mut acknowledged = Versions::new();
    let mut count = 0;
    let refusal = loop {
        match put(&store, row(count, 1, 100_000), &mut acknowledged).await {
            Ok(()) => count += 1,
            Err(refusal) => break refusal,
        }
    };
    assert_eq!(refusal.kind(), ErrorKind::StorageFull, "{refusal}");
    assert!(count > 1000, "only {count} rows fit");
    store.save_record(vec![1; 1 << 20]).await.unwrap();

    let removed = Vec::from_iter((0..count).step_by(2).map(|number| number.to_string()));
    acknowledged.retain(|name, _| !removed.contains(name));
    store.remove(TENANT, removed.iter().map(RowKey::new).collect()).await.unwrap();
    for number in count..count + count / 4 {
        let is_stored = async || put(&store, row(number, 1, 100_000), &mut acknowledged).await.is_ok();
        assert!(wait_until(DEADLINE, is_stored).await, "row {number} of {count} has no room");
    }

    for round in 2..5 {
        let filler = fill(&directory);
        store.save_record(row(0, round, 1 << 20).padding.into_bytes()).await.unwrap_err();
        put(&store, row(1, round, 100), &mut acknowledged).await.unwrap_err();
        assert_includes(&versions(&store).await.unwrap(), &acknowledged, "on the full disk");
        fs::remove_file(filler).unwrap();
        assert!(wait_until(DEADLINE, async || put(&store, row(1, round, 100), &mut acknowledged).await.is_ok()).await);
    }
    drop(store);
    assert_eq!(versions(&Store::open(&path).unwrap()).await.unwrap(), acknowledged);
}

/// Returns a number from a file of this process in `/proc`.
fn own_figure(file: &str, name: &str) -> u64 {
    let text = fs::read_to_string(Path::new("/proc/self").join(file)).unwrap();
    text.split_once(name).unwrap().1.split_whitespace().next().unwrap().parse().unwrap()
}

#[tokio::test]
#[ignore = "writes a gigabyte"]
async fn neither_the_memory_nor_a_start_grows_with_the_rows() {
    let Some(directory) = private_tmpfs(2000) else { return };
    let store = Store::open(&directory).unwrap();
    let mut acknowledged = Versions::new();
    for number in 0..10_000 {
        put(&store, row(number, 1, 100_000), &mut acknowledged).await.unwrap();
    }
    drop(store);

    let before = own_figure("io", "rchar:");
    let store = Store::open(&directory).unwrap();
    let read = (own_figure("io", "rchar:") - before) >> 20;
    assert_eq!(versions(&store).await.unwrap(), acknowledged);
    let peak = own_figure("status", "VmHWM:") >> 10;
    println!("SOAK row-store: with 1 GB of rows, a start read {read} MiB, and the memory peaked at {peak} MiB");
    assert!(read < 200 && peak < 400);
}

/// A real ext4 in a file.
struct Ext4 {
    image: String,
    mount: String,
}

impl Ext4 {
    fn new(directory: &Path) -> Self {
        let image = format!("{}/image", directory.display());
        let mount = format!("{}/mount", directory.display());
        shell(&format!("mkdir {mount}; truncate -s 600m {image}; mkfs.ext4 -q -E lazy_itable_init=0 {image}"));
        shell(&format!("fallocate -l 600m {image}; mount -o loop {image} {mount}"));
        Self { image, mount }
    }

    fn store(&self) -> Store {
        Store::open(Path::new(&self.mount).join("rows")).unwrap()
    }

    /// Stops all writing at once, without flushing the file system's journal.
    fn cut_power(&self) {
        shell(&format!("xfs_io -x -c shutdown {}", self.mount));
    }

    /// Forgets the cache, like a reboot.
    fn remount(&self) {
        let Self { image, mount } = self;
        shell(&format!("umount {mount}; mount -o loop {image} {mount}"));
    }
}

#[tokio::test]
#[ignore = "needs root and loop devices"]
async fn power_cuts_lose_no_acknowledged_row() {
    let Some(directory) = private_tmpfs(700) else { return };
    let ext4 = Ext4::new(&directory);
    let acknowledged = std::cell::RefCell::new(Versions::new());
    for round in 0..repetitions(10, 100) {
        let store = ext4.store();
        assert_includes(&versions(&store).await.unwrap(), &acknowledged.borrow(), &format!("before cut {round}"));
        let acknowledge = |number: u64, version| raise(&mut acknowledged.borrow_mut(), &number.to_string(), version);
        let cut = async {
            tokio::time::sleep(Duration::from_millis(StdRng::seed_from_u64(round).random_range(0..700))).await;
            ext4.cut_power();
        };
        join(write_until_error(&store, round, acknowledge), cut).await;
        drop(store);
        ext4.remount();
    }
    assert!(acknowledged.borrow().len() > 500);
}

/// The image has holes for its free blocks. While the file system beneath it is full, writes to those fail when they
/// leave the cache.
#[tokio::test]
#[ignore = "needs root and loop devices"]
async fn failed_syncs_lose_no_acknowledged_row_at_the_next_reboot() {
    let Some(directory) = private_tmpfs(700) else { return };
    let ext4 = Ext4::new(&directory);
    let mut acknowledged = Versions::new();
    for round in 0..repetitions(4, 20) {
        let mut store = ext4.store();
        assert_includes(&versions(&store).await.unwrap(), &acknowledged, &format!("before failure {round}"));
        put(&store, row(3 * round, 1, 20_000), &mut acknowledged).await.unwrap();
        shell(&format!("sync -f {0}; fstrim {0}", ext4.mount));
        let filler = fill(&directory);
        put(&store, row(3 * round + 1, 1, 500_000), &mut acknowledged).await.unwrap_err();
        if round % 2 == 1 {
            drop(store);
            fs::remove_file(filler).unwrap();
            store = ext4.store();
        } else {
            fs::remove_file(filler).unwrap();
        }
        let later = row(3 * round + 2, 1, 20_000);
        assert!(wait_until(DEADLINE, async || put(&store, later.clone(), &mut acknowledged).await.is_ok()).await);
        // Whatever is visible counts as a copy.
        acknowledged = versions(&store).await.inspect(|found| assert_includes(found, &acknowledged, "later")).unwrap();
        drop(store);
        ext4.remount();
    }
    assert_includes(&versions(&ext4.store()).await.unwrap(), &acknowledged, "at the end");
}
