//! The tables of the included store, as keyspaces of the log-structured engine fjall. All methods block.
//!
//! The engine's own limits hold for each keyspace, and make writes wait for a thread that an error may have ended. This
//! file therefore decides when a table is flushed.

use std::error::Error;
use std::io::ErrorKind::{AlreadyExists, InvalidInput, NotFound};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::{fs, io, iter};

use annulus_core::rows::store::{Batch, Room, Slot, TABLES, Tables, Visit, record_slot};
use fjall::config::{PartitioningPolicy, PinningPolicy};
use fjall::{AbstractTree as _, Keyspace, KeyspaceCreateOptions, OwnedWriteBatch, PersistMode, SeqNo};
use parking_lot::Mutex;

use super::journal;
use super::witness::{self, Witness};
use super::written::Written;
use crate::config::state_file::{Directory as _, Native};

const MIB: u64 = 1 << 20;

/// The engine's folder within the directory.
const FOLDER: &str = "tables";

/// The name of that folder until it is complete.
const NEW_FOLDER: &str = "tables.new";

const CACHE_BYTES: u64 = 64 * MIB;

/// Leaves most of the usual 1,024 descriptors to the application.
const MAX_OPEN_FILES: usize = 256;

/// The amount of writing after which the next table is flushed.
const FLUSH_EVERY: u64 = 4 * MIB;

/// The memory that the engine needs for an unflushed key, beyond its bytes.
const ENTRY_OVERHEAD: u64 = 100;

/// The number of flushed files in a table beyond which writes wait for a compaction.
const MAX_UNCOMPACTED: usize = 16;

/// The size of the files that a rewrite creates.
const FILE_BYTES: u64 = 64 * MIB;

/// The least free space for a commit or a flush.
pub(super) const WORKING_ROOM: u64 = 16 * MIB;

/// The state in which a directory is expected.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Start {
    /// It is new, or has all its commits.
    Usual,
    /// It has been open in this process, so it cannot be new.
    Existing,
    /// It may lack commits, and loses its record.
    Restored,
}

pub(super) struct Database {
    directory: PathBuf,
    tables: Vec<Keyspace>,
    engine: fjall::Database,
    written: Written,
    writing: Mutex<Writing>,
}

struct Writing {
    witness: Witness,
    /// The memory that writes have taken since the last flush.
    unflushed: u64,
    next_to_flush: usize,
    /// An estimate of the space that a rewrite of each table would free.
    obsolete: [u64; TABLES],
}

impl Database {
    pub(super) fn open(directory: &Path, start: Start) -> io::Result<Self> {
        let folder = directory.join(FOLDER);
        match start {
            _ if !is_unused(directory)? => {}
            Start::Usual => create(directory)?,
            Start::Existing | Start::Restored => return Err(io::Error::new(NotFound, "it has no store")),
        }
        if !folder.join("version").try_exists()? {
            return Err(damaged("files are missing"));
        }
        let mut database = Self::recover(directory)?;
        if database.writing.get_mut().witness.finds_failed_commit(&database.tables).map_err(io_error)? {
            drop(database);
            journal::discard_last_commit(&folder)?;
            database = Self::recover(directory)?;
        }
        if start == Start::Restored {
            // The record goes first, because a store that passes the check must not count for rows that it lacks.
            database.remove_record()?;
            database.start_over()?;
        } else if database.writing.get_mut().witness.verify(&database.tables).map_err(io_error)? {
            database.sync_witness()?;
        } else {
            return Err(damaged("it has lost writes that it had acknowledged"));
        }
        Ok(database)
    }

    fn recover(directory: &Path) -> io::Result<Self> {
        let folder = directory.join(FOLDER);
        let witness = Witness::open(directory)?;
        // Outside the cache, the blocks of a failed commit can be unreadable until the next mount.
        if !witness.has_failed {
            journal::drop_cache(&folder)?;
        }
        let mut engine = open_engine(&folder);
        // A power cut can leave the end of the last commit on the disk without its middle.
        if let Err(fjall::Error::JournalRecovery(_)) = engine {
            journal::discard_last_commit(&folder)?;
            engine = open_engine(&folder);
        }
        Self::on(engine.map_err(io_error)?, witness, directory)
    }

    fn on(engine: fjall::Database, witness: Witness, directory: &Path) -> io::Result<Self> {
        let tables = (0..TABLES).map(|index| engine.keyspace(&format!("rows-{index}"), table_options));
        let tables: Vec<Keyspace> = tables.collect::<Result<_, _>>().map_err(io_error)?;
        // How much is obsolete is unknown. This much lets a full disk try each table once.
        let obsolete = std::array::from_fn(|index| tables[index].disk_space() / 16);
        // The recovered writes count too, or frequent restarts would put off the flushes for good.
        let unflushed = engine.write_buffer_size().saturating_sub(TABLES as u64 * FLUSH_EVERY / 2);
        let fullest = (0..TABLES).max_by_key(|index| tables[*index].tree.active_memtable().size());
        let writing = Mutex::new(Writing { witness, unflushed, next_to_flush: fullest.unwrap_or(0), obsolete });
        Ok(Self { directory: directory.to_owned(), tables, engine, written: Written::new(), writing })
    }

    fn remove_record(&self) -> io::Result<()> {
        let mut batch = self.batch();
        let record = record_slot();
        batch.remove(&self.tables[record.table], record.key);
        batch.commit().map_err(io_error)
    }

    fn start_over(&self) -> io::Result<()> {
        let witness = &mut self.writing.lock().witness;
        let mut batch = self.batch();
        witness.start_over(&self.tables, &mut batch).and_then(|()| batch.commit()).map_err(io_error)?;
        witness.sync()
    }

    fn batch(&self) -> OwnedWriteBatch {
        self.engine.batch().durability(Some(PersistMode::SyncData))
    }

    /// Syncs the witness. Must not be called after a failure.
    pub(super) fn sync_witness(&self) -> io::Result<()> {
        self.writing.lock().witness.sync()
    }

    /// Flushes the tables in turn. That bounds the memory and the journal, and spreads the compactions.
    fn flush_next(&self, writing: &mut Writing) -> fjall::Result<()> {
        let table = &self.tables[writing.next_to_flush];
        writing.next_to_flush = (writing.next_to_flush + 1) % TABLES;
        // If the engine's thread is behind, the writer does its work, and so slows down.
        if self.engine.outstanding_flushes() == 0 {
            table.rotate_memtable()?;
        } else {
            table.flush(true)?;
        }
        if table.l0_table_count() > MAX_UNCOMPACTED { table.compact() } else { Ok(()) }
    }

    /// Deletes the files that compactions have replaced. The engine keeps them for snapshots, which no read uses.
    pub(super) fn delete_replaced_files(&self) -> io::Result<()> {
        let delete = |table: &Keyspace| table.tree.get_version_history_lock().maintenance(table.path(), SeqNo::MAX);
        self.tables.iter().try_for_each(delete).map_err(|error| io_error(error.into()))
    }

    /// Returns a table that is worth a [rewrite](Self::rewrite). Removed rows can otherwise keep their space for good.
    pub(super) fn take_table_to_rewrite(&self, free: u64, lacks_room: bool) -> Option<usize> {
        let obsolete = &mut self.writing.lock().obsolete;
        // Ordinary compactions free most replaced rows sooner, and more cheaply.
        let tolerated = (free / (4 * TABLES as u64)).clamp(FLUSH_EVERY, FILE_BYTES);
        let is_due = |index: &usize| {
            let size = self.tables[*index].disk_space();
            let worthwhile = if lacks_room { size / 32 } else { (size / 2).max(tolerated) };
            obsolete[*index] > worthwhile && size.saturating_sub(obsolete[*index]) < free
        };
        let index = (0..TABLES).filter(is_due).max_by_key(|index| obsolete[*index])?;
        obsolete[index] = 0;
        Some(index)
    }

    /// Rewrites a table without its obsolete rows. Reads and commits continue during the rewrite.
    pub(super) fn rewrite(&self, index: usize) -> io::Result<()> {
        let table = &self.tables[index];
        table.flush(true).and_then(|()| Ok(table.tree.major_compact(FILE_BYTES, SeqNo::MAX)?)).map_err(io_error)?;
        self.delete_replaced_files()
    }

    fn try_commit(&self, Batch { values, bytes, obsolete_bytes }: Batch) -> fjall::Result<()> {
        let writing = &mut *self.writing.lock();
        let mut batch = self.batch();
        let mut marked = Vec::new();
        for (&Slot { table: index, ref key }, value) in &values {
            let table = &self.tables[index];
            if !marked.contains(&index) {
                marked.push(index);
                writing.witness.mark(index, table, &mut batch);
                writing.obsolete[index] += obsolete_bytes[index];
            }
            match value {
                Some(value) => batch.insert(table, &key[..], &value[..]),
                None => batch.remove(table, &key[..]),
            }
        }
        writing.unflushed += bytes + ENTRY_OVERHEAD * batch.len() as u64;
        let committed = writing.witness.commit(batch, &marked);
        // After a failure, only the engine knows whether it has the new values.
        values.into_iter().for_each(|(slot, value)| self.written.set(slot, value.filter(|_| committed.is_ok())));
        committed?;
        while writing.unflushed >= FLUSH_EVERY {
            writing.unflushed -= FLUSH_EVERY;
            self.flush_next(writing)?;
        }
        Ok(())
    }
}

impl Tables for Database {
    fn get(&self, slot: &Slot) -> Result<Option<Vec<u8>>, String> {
        if let Some(value) = self.written.get(slot) {
            return Ok(Some(value));
        }
        Ok(self.tables[slot.table].get(&slot.key).map_err(describe)?.map(|value| value.to_vec()))
    }

    fn visit(&self, table: usize, keys: Range<Vec<u8>>, visit: Visit<'_>) -> Result<(), String> {
        for entry in self.tables[table].range(keys) {
            let (key, value) = entry.into_inner().map_err(describe)?;
            if visit(&key, &value).is_break() {
                break;
            }
        }
        Ok(())
    }

    fn commit(&self, batch: Batch) -> Result<(), String> {
        self.try_commit(batch).map_err(describe)
    }

    fn room(&self) -> Result<Room, String> {
        let sizes: Vec<u64> = self.tables.iter().map(Keyspace::disk_space).collect();
        let largest = sizes.iter().copied().max().unwrap_or(0);
        Ok(Room {
            free: fs4::available_space(&self.directory).map_err(|error| error.to_string())?,
            for_engine: largest + self.engine.write_buffer_size() + WORKING_ROOM,
            for_copies: sizes.iter().sum::<u64>() / 16 + 4 * WORKING_ROOM,
        })
    }
}

fn open_engine(folder: &Path) -> fjall::Result<fjall::Database> {
    let builder = fjall::Database::builder(folder).cache_size(CACHE_BYTES).max_cached_files(Some(MAX_OPEN_FILES));
    builder.worker_threads(1).disable_write_stalls(true).open()
}

/// Indexes and filters go through the cache in small blocks, so that memory does not grow with the rows.
fn table_options() -> KeyspaceCreateOptions {
    KeyspaceCreateOptions::default()
        .max_memtable_size(u64::MAX)
        .index_block_pinning_policy(PinningPolicy::new([true, false]))
        .index_block_partitioning_policy(PartitioningPolicy::new([false, true]))
        .filter_block_partitioning_policy(PartitioningPolicy::new([false, true]))
}

/// Returns whether a directory is absent, or has at most the remains of an interrupted [`create`].
fn is_unused(directory: &Path) -> io::Result<bool> {
    let has = |name: &str| directory.join(name).try_exists();
    Ok(!has(FOLDER)? && (has(NEW_FOLDER)? || !has(witness::FILE_NAME)?))
}

/// The last step is a rename, so that a crash leaves either a whole store or none.
fn create(directory: &Path) -> io::Result<()> {
    let new = directory.join(NEW_FOLDER);
    if new.try_exists()? {
        fs::remove_dir_all(&new)?;
    }
    let engine = open_engine(&new).map_err(io_error)?;
    Database::on(engine, Witness::open(directory)?, directory)?.start_over()?;
    Native.sync_names(&new)?;
    fs::rename(&new, directory.join(FOLDER))?;
    Native.sync_names(&new)
}

pub(super) fn damaged(cause: &str) -> io::Error {
    let remedy = "Move its directory away and start the instance, which then copies its rows from the other replicas";
    io::Error::new(io::ErrorKind::InvalidData, format!("the store is damaged: {cause}. {remedy}"))
}

fn io_error(error: fjall::Error) -> io::Error {
    let mut causes = iter::successors(Some(&error as &dyn Error), |cause| (*cause).source());
    let system_error = causes.find_map(|cause| cause.downcast_ref::<io::Error>()?.raw_os_error());
    match (system_error.map(io::Error::from_raw_os_error), error) {
        // After damage, the engine can look for the wrong files, or at impossible positions.
        (Some(error), _) if !matches!(error.kind(), NotFound | AlreadyExists | InvalidInput) => error,
        (_, fjall::Error::Poisoned) => io::Error::other("a flush or a compaction has failed"),
        (_, error) => damaged(&format!("{error:?}")),
    }
}

fn describe(error: fjall::Error) -> String {
    io_error(error).to_string()
}
