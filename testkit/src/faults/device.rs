//! A disk that does everything to unsynced data that an operating system may do.
//!
//! The real file plays the page cache. The device tracks what would be on the platter, and writes that to the real file
//! when the power returns.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::SystemTime;

use annulus::internal::Device;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom as _, SliceRandom as _};
use rand::{RngExt as _, SeedableRng as _};

/// The unit in which the cache is written back.
const PAGE: u64 = 4096;

/// The unit that the device writes atomically.
const SECTOR: usize = 512;

const EINVAL: i32 = 22;

/// The ways in which file systems differ.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileSystem {
    /// Like ext4. A full volume refuses only writes that need a new page.
    InPlace,
    /// Like btrfs. A full volume refuses every change except deleting a file.
    CopyOnWrite,
    /// Like a virtual machine's shared folder. Names are durable at once, and a directory's sync fails with `EINVAL`.
    SharedFolder,
}

impl FileSystem {
    pub const ALL: [Self; 3] = [Self::InPlace, Self::CopyOnWrite, Self::SharedFolder];

    /// Returns each file system in turn for consecutive seeds.
    pub fn of_seed(seed: u64) -> Self {
        Self::ALL[seed as usize % Self::ALL.len()]
    }
}

/// See the [module](self).
#[derive(Debug)]
pub struct SimulatedDevice(Mutex<State>);

#[derive(Debug)]
struct State {
    rng: StdRng,
    /// By inode.
    files: BTreeMap<u64, Tracked>,
    file_system: FileSystem,
    /// The changes of names since the last sync of their directory.
    names: Vec<NameChange>,
    /// The number of operations after which the power fails.
    power_for: Option<u32>,
    /// The number of syncs of files that succeed before one fails.
    syncs_until_failure: Option<u32>,
    is_full: bool,
    /// Whether the device is full after the failed sync.
    fills_at_failure: bool,
    ignores_syncs: bool,
    refused_writes: u64,
}

#[derive(Debug)]
struct Tracked {
    /// The position in the order of first use. Unlike the inode, it is the same in each run of a seed.
    number: usize,
    /// A descriptor of the device's own, which shares no lock with the node's.
    file: File,
    platter: Vec<u8>,
    /// Every version of every page since the last sync.
    dirty: Vec<Page>,
    /// Every length since the last sync.
    lengths: Vec<u64>,
}

#[derive(Debug)]
struct Page {
    offset: usize,
    bytes: Vec<u8>,
}

#[derive(Debug)]
struct NameChange {
    /// The name that was created, removed or given to another file.
    path: PathBuf,
    kind: NameChangeKind,
}

#[derive(Debug)]
enum NameChangeKind {
    Created,
    Removed,
    Renamed {
        from: PathBuf,
        /// The inode that had the name before.
        replaced: Option<u64>,
    },
}

impl Tracked {
    fn put(&mut self, offset: usize, bytes: &[u8]) {
        let end = offset + bytes.len();
        self.platter.resize(self.platter.len().max(end), 0);
        self.platter[offset..end].copy_from_slice(bytes);
    }

    fn write_back_all(&mut self) {
        std::mem::take(&mut self.dirty).iter().for_each(|page| self.put(page.offset, &page.bytes));
        self.lengths.clear();
        self.platter.resize(self.file.metadata().unwrap().len() as usize, 0);
    }

    /// Writes some sectors in any order, keeps any one of the lengths, and forgets the rest.
    fn write_back_some(&mut self, rng: &mut StdRng) {
        self.lengths.push(self.platter.len() as u64);
        let share = *[0.0, 0.5, 0.9, 1.0].choose(rng).unwrap();
        let tears = rng.random_bool(0.3);

        let mut pages = std::mem::take(&mut self.dirty);
        pages.shuffle(rng);
        for page in &pages {
            let is_written = rng.random_bool(share);
            for (number, sector) in page.bytes.chunks(SECTOR).enumerate() {
                if is_written && !(tears && rng.random_bool(0.1)) {
                    self.put(page.offset + number * SECTOR, sector);
                }
            }
        }
        let len = *std::mem::take(&mut self.lengths).choose(rng).unwrap();
        self.platter.resize(len as usize, 0);
    }
}

impl State {
    fn use_power(&mut self) -> io::Result<()> {
        match &mut self.power_for {
            Some(0) => return Err(io::Error::other("the power is off")),
            Some(operations) => *operations -= 1,
            None => {}
        }
        Ok(())
    }

    /// Starts a change that needs room only on a copy-on-write file system.
    fn begin_change(&mut self) -> io::Result<()> {
        self.use_power()?;
        if self.is_full && self.file_system == FileSystem::CopyOnWrite {
            return Err(ErrorKind::StorageFull.into());
        }
        Ok(())
    }

    fn record(&mut self, path: &Path, kind: NameChangeKind) {
        if self.file_system != FileSystem::SharedFolder {
            self.names.push(NameChange { path: path.to_owned(), kind });
        }
    }

    /// Returns the file's state. Content from before the first call counts as synced.
    fn track(&mut self, file: &File) -> &mut Tracked {
        let number = self.files.len();
        self.files.entry(file.metadata().unwrap().ino()).or_insert_with(|| {
            let path = format!("/proc/self/fd/{}", file.as_raw_fd());
            let file = File::options().read(true).write(true).open(&path).unwrap();
            Tracked { number, file, platter: fs::read(path).unwrap(), dirty: Vec::new(), lengths: Vec::new() }
        })
    }
}

impl SimulatedDevice {
    pub fn new(seed: u64) -> Arc<Self> {
        Self::with(FileSystem::InPlace, seed)
    }

    pub fn with(file_system: FileSystem, seed: u64) -> Arc<Self> {
        Arc::new(Self(Mutex::new(State {
            rng: StdRng::seed_from_u64(seed),
            files: BTreeMap::new(),
            file_system,
            names: Vec::new(),
            power_for: None,
            syncs_until_failure: None,
            is_full: false,
            fills_at_failure: false,
            ignores_syncs: false,
            refused_writes: 0,
        })))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap()
    }

    /// Cuts the power after this many further operations.
    pub fn cut_power_after(&self, operations: u32) {
        self.state().power_for = Some(operations);
    }

    /// Changes the behaviour from now on. A real volume does that when it runs out of room for metadata.
    pub fn set_file_system(&self, file_system: FileSystem) {
        self.state().file_system = file_system;
    }

    pub fn has_power(&self) -> bool {
        self.state().power_for != Some(0)
    }

    /// Leaves the files as a reboot would find them. Their node must not be running.
    pub fn reboot(&self) {
        let state = &mut *self.state();
        let mut files = Vec::from_iter(state.files.values_mut());
        files.sort_by_key(|tracked| tracked.number);
        for tracked in files {
            tracked.write_back_some(&mut state.rng);
            tracked.file.set_len(tracked.platter.len() as u64).unwrap();
            tracked.file.write_all_at(&tracked.platter, 0).unwrap();
        }

        let kept = state.rng.random_range(0..=state.names.len());
        for NameChange { path, kind } in state.names.drain(..).skip(kept).rev() {
            match kind {
                NameChangeKind::Created => fs::remove_file(path).unwrap(),
                NameChangeKind::Removed => fs::write(path, "").unwrap(),
                NameChangeKind::Renamed { from, replaced } => {
                    fs::rename(&path, from).unwrap();
                    if let Some(inode) = replaced {
                        fs::write(path, &state.files[&inode].platter).unwrap();
                    }
                }
            }
        }
        state.files.clear();
        state.power_for = None;
        state.syncs_until_failure = None;
    }

    /// Fails one sync, after this many others. Like Linux, the device then counts the pages as clean.
    pub fn fail_sync_after(&self, syncs: u32) {
        self.state().syncs_until_failure = Some(syncs);
    }

    /// While the device is full, a write stops at the first page that is all zeros. See also [`FileSystem`].
    pub fn set_full(&self, is_full: bool) {
        self.state().is_full = is_full;
    }

    /// Fails the next sync, and is full from then on. A file system that allocates pages late finds out only then.
    pub fn fill_at_next_sync(&self) {
        self.fail_sync_after(0);
        self.state().fills_at_failure = true;
    }

    /// Returns the number of writes that found the device full.
    pub fn refused_writes(&self) -> u64 {
        self.state().refused_writes
    }

    /// Makes every sync do nothing, as if the node had left it out.
    pub fn ignore_syncs(&self) {
        self.state().ignores_syncs = true;
    }

    /// Returns `true` if a power cut now could change a file or a name.
    pub fn has_unsynced_data(&self) -> bool {
        let state = self.state();
        let is_named = |tracked: &&Tracked| tracked.file.metadata().unwrap().nlink() > 0;
        !state.names.is_empty() || state.files.values().filter(is_named).any(|tracked| !tracked.dirty.is_empty())
    }
}

/// Inverts the bits `mask` of one byte in a file at rest.
pub fn flip_bits(path: &Path, offset: u64, mask: u8) {
    let file = File::options().read(true).write(true).open(path).unwrap();
    let mut byte = [0];
    file.read_exact_at(&mut byte, offset).unwrap();
    file.write_all_at(&[byte[0] ^ mask], offset).unwrap();
}

fn read_page(file: &File, offset: u64) -> Page {
    let mut bytes = vec![0; PAGE as usize];
    let len = file.read_at(&mut bytes, offset).unwrap();
    bytes.truncate(len);
    Page { offset: offset as usize, bytes }
}

impl Device for SimulatedDevice {
    fn write(&self, file: &File, offset: u64, data: &[u8]) -> io::Result<()> {
        let mut state = self.state();
        state.begin_change()?;
        let pages = (offset - offset % PAGE..offset + data.len() as u64).step_by(PAGE as usize);
        let is_free = |page: &u64| state.is_full && read_page(file, *page).bytes.iter().all(|byte| *byte == 0);
        let end = pages.clone().find(is_free);

        let tracked = state.track(file);
        let fitting = end.map_or(data.len(), |end| end.saturating_sub(offset) as usize);
        file.write_all_at(&data[..fitting], offset)?;
        tracked.dirty.extend(pages.take_while(|page| Some(*page) != end).map(|page| read_page(file, page)));
        tracked.lengths.push(file.metadata()?.len());

        state.refused_writes += u64::from(end.is_some());
        end.map_or(Ok(()), |_| Err(ErrorKind::StorageFull.into()))
    }

    fn set_len(&self, file: &File, len: u64) -> io::Result<()> {
        let mut state = self.state();
        state.begin_change()?;
        state.track(file).lengths.push(len);
        file.set_len(len)
    }

    fn sync(&self, file: &File) -> io::Result<()> {
        let mut state = self.state();
        state.use_power()?;
        if state.syncs_until_failure.take_if(|syncs| *syncs == 0).is_some() {
            let mut rng = StdRng::from_rng(&mut state.rng);
            state.track(file).write_back_some(&mut rng);
            state.is_full |= std::mem::take(&mut state.fills_at_failure);
            return Err(io::Error::other("input/output error"));
        }

        state.syncs_until_failure.iter_mut().for_each(|syncs| *syncs -= 1);
        if !state.ignores_syncs {
            state.track(file).write_back_all();
        }
        Ok(())
    }

    fn create(&self, file: &Path) -> io::Result<()> {
        if file.exists() {
            return Ok(());
        }
        let mut state = self.state();
        state.begin_change()?;
        File::create(file)?;
        state.record(file, NameChangeKind::Created);
        Ok(())
    }

    fn remove(&self, file: &Path) -> io::Result<()> {
        let mut state = self.state();
        state.use_power()?;
        fs::remove_file(file)?;
        state.record(file, NameChangeKind::Removed);
        Ok(())
    }

    fn set_modified(&self, file: &Path, time: SystemTime) -> io::Result<()> {
        self.state().begin_change()?;
        File::open(file)?.set_modified(time)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut state = self.state();
        state.begin_change()?;
        let replaced = File::open(to).ok().map(|file| state.track(&file).file.metadata().unwrap().ino());
        fs::rename(from, to)?;
        state.record(to, NameChangeKind::Renamed { from: from.to_owned(), replaced });
        Ok(())
    }

    fn sync_directory(&self, file: &Path) -> io::Result<()> {
        let mut state = self.state();
        state.use_power()?;
        if state.file_system == FileSystem::SharedFolder {
            return Err(io::Error::from_raw_os_error(EINVAL));
        }
        state.names.retain(|change| change.path.parent() != file.parent());
        Ok(())
    }
}
