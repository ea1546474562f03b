//! Proves at a start that the database has every commit that was acknowledged. This is a stored format.
//!
//! The engine takes damage in its journal for the end of that file, and drops the rest without an error. Each table
//! therefore counts its commits:
//!
//! - A commit adds a *marker* with its number, and removes the previous one. After a gap, two markers remain.
//! - The file `commits` has the last numbers, which shows whether the end is missing. It is written after the commit's
//!   sync, so it is never ahead. It has no sync of its own, so a power cut can leave it some seconds behind.
//!
//! The file also says whether the next commit has failed. That commit may be only in the system's cache.

use std::fs::File;
use std::io::{self, Read as _, Seek as _, Write as _};
use std::path::Path;

use annulus_core::rows::store::{ENGINE_PREFIX, TABLES};
use fjall::{Keyspace, OwnedWriteBatch};
use sha2::{Digest as _, Sha256};

pub(super) const FILE_NAME: &str = "commits";

/// The first bytes of the file. A number for each table follows, a byte for `has_failed`, and a SHA-256 of all that.
const FORMAT: &[u8] = b"annulus rows 1\n";

pub(super) struct Witness {
    file: File,
    commits: [u64; TABLES],
    /// Whether the file was found intact.
    is_intact: bool,
    /// Whether the commit after these numbers has failed. The numbers are then not behind.
    pub(super) has_failed: bool,
}

impl Witness {
    /// Reads the file, or creates an empty one.
    pub(super) fn open(directory: &Path) -> io::Result<Self> {
        let path = directory.join(FILE_NAME);
        let file = File::options().read(true).write(true).create(true).truncate(false).open(path)?;
        let mut witness = Self { file, commits: [0; TABLES], is_intact: false, has_failed: false };
        let mut bytes = Vec::new();
        witness.file.read_to_end(&mut bytes)?;
        let checked = bytes.split_last_chunk::<32>().filter(|(content, sum)| Sha256::digest(content)[..] == sum[..]);
        let Some((content, _)) = checked else { return Ok(witness) };
        let fields = content.strip_prefix(FORMAT).ok_or_else(|| io::Error::other("a later release has written it"))?;
        let (numbers, flag) = fields.as_chunks();
        for (commits, number) in witness.commits.iter_mut().zip(numbers) {
            *commits = u64::from_be_bytes(*number);
        }
        Ok(Self { is_intact: true, has_failed: flag == [1], ..witness })
    }

    /// Returns whether the tables have a commit that has failed.
    pub(super) fn finds_failed_commit(&self, tables: &[Keyspace]) -> fjall::Result<bool> {
        for (table, commits) in tables.iter().zip(self.commits).filter(|_| self.has_failed) {
            if markers(table)?.last() > Some(&commits) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Continues from the tables' markers. Returns `false` if a commit is missing.
    pub(super) fn verify(&mut self, tables: &[Keyspace]) -> fjall::Result<bool> {
        for (table, commits) in tables.iter().zip(&mut self.commits) {
            match markers(table)?[..] {
                [last] if last >= *commits => *commits = last,
                _ => return Ok(false),
            }
        }
        Ok(self.is_intact)
    }

    /// Gives each table a single new marker, whatever it has lost.
    pub(super) fn start_over(&mut self, tables: &[Keyspace], batch: &mut OwnedWriteBatch) -> fjall::Result<()> {
        for (table, commits) in tables.iter().zip(&mut self.commits) {
            let markers = markers(table)?;
            markers.iter().for_each(|number| batch.remove(table, marker(*number)));
            *commits = markers.last().map_or(0, |last| last + 1);
            batch.insert(table, marker(*commits), []);
        }
        Ok(())
    }

    /// Adds the next marker of the table with this index to a batch.
    pub(super) fn mark(&self, index: usize, table: &Keyspace, batch: &mut OwnedWriteBatch) {
        // A weak removal vanishes with its key, instead of sinking through all levels of the table.
        batch.remove_weak(table, marker(self.commits[index]));
        batch.insert(table, marker(self.commits[index] + 1), []);
    }

    /// Commits a batch that has the markers of these tables, and records the outcome.
    pub(super) fn commit(&mut self, batch: OwnedWriteBatch, marked: &[usize]) -> fjall::Result<()> {
        let committed = batch.commit();
        match committed {
            Ok(()) => marked.iter().for_each(|index| self.commits[*index] += 1),
            Err(_) => self.has_failed = true,
        }
        committed.and(self.save().map_err(fjall::Error::Io))
    }

    fn save(&mut self) -> io::Result<()> {
        let mut bytes = FORMAT.to_vec();
        bytes.extend(self.commits.iter().flat_map(|commits| commits.to_be_bytes()));
        bytes.push(self.has_failed.into());
        bytes.extend(Sha256::digest(&bytes));
        self.file.rewind()?;
        self.file.write_all(&bytes)
    }

    /// Replaces the file's content and syncs it. The tables must have no commit that has failed.
    pub(super) fn sync(&mut self) -> io::Result<()> {
        self.has_failed = false;
        self.save()?;
        let length = self.file.stream_position()?;
        self.file.set_len(length)?;
        self.file.sync_all()
    }
}

fn marker(number: u64) -> Vec<u8> {
    [&[ENGINE_PREFIX][..], &number.to_be_bytes()].concat()
}

fn markers(table: &Keyspace) -> fjall::Result<Vec<u64>> {
    let number = |key: &[u8]| key.last_chunk().map_or(0, |number| u64::from_be_bytes(*number));
    table.prefix([ENGINE_PREFIX]).map(|entry| Ok(number(&entry.key()?))).collect()
}
