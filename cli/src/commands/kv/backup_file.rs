//! Reads a backup several times, without holding it in memory.

use std::fs::File;
use std::io::{self, Read, Seek as _, Write as _};
use std::path::Path;

use annulus_core::kv::backup::{Decoder, Record};
use anyhow::{Context as _, Result};

use super::progress::Progress;

/// The size of one read. The records that it completes then fit in one request, even with the largest value.
const CHUNK_BYTES: usize = 256 << 10;

/// A backup whose format and checksum have been checked.
pub(super) struct BackupFile {
    file: File,
    prefix: String,
    /// The number of keys that start with the prefix.
    pub(super) keys: usize,
}

impl BackupFile {
    /// Checks a backup, and selects its keys under `prefix`. `-` is standard input.
    pub(super) fn open(path: &Path, prefix: &str) -> Result<Self> {
        if path == Path::new("-") {
            return Self::copy_of(io::stdin().lock(), prefix);
        }
        let file = File::open(path)?;
        if !file.metadata()?.is_file() {
            return Self::copy_of(file, prefix);
        }
        Ok(Self { keys: count(&file, None, prefix)?, file, prefix: prefix.to_owned() })
    }

    /// Checks a stream, and keeps it in an unnamed temporary file.
    fn copy_of(stream: impl Read, prefix: &str) -> Result<Self> {
        let file = tempfile::tempfile().context("cannot create a temporary file; set TMPDIR")?;
        Ok(Self { keys: count(stream, Some(&file), prefix)?, file, prefix: prefix.to_owned() })
    }

    /// Reads the selected records from the start.
    pub(super) fn read(&mut self) -> Result<Reader<'_, &File>> {
        self.file.rewind()?;
        Ok(Reader { source: &self.file, copy: None, prefix: &self.prefix, decoder: Decoder::default() })
    }
}

fn count(source: impl Read, copy: Option<&File>, prefix: &str) -> Result<usize> {
    let mut reader = Reader { source, copy, prefix, decoder: Decoder::default() };
    let mut progress = Progress::new("reading", None);
    while let Some(records) = reader.next_records()? {
        progress.advance(records.len());
    }
    Ok(progress.done())
}

/// One pass over a backup.
pub(super) struct Reader<'a, R> {
    source: R,
    /// Receives every byte that is read.
    copy: Option<&'a File>,
    prefix: &'a str,
    decoder: Decoder,
}

impl<R: Read> Reader<'_, R> {
    /// Returns the selected records of the next chunk, or `None` at the end of a complete backup.
    pub(super) fn next_records(&mut self) -> Result<Option<Vec<Record>>> {
        let mut chunk = vec![0; CHUNK_BYTES];
        let length = self.source.read(&mut chunk)?;
        chunk.truncate(length);
        if chunk.is_empty() {
            std::mem::take(&mut self.decoder).finish()?;
            return Ok(None);
        }

        if let Some(mut copy) = self.copy {
            copy.write_all(&chunk).context("cannot write a temporary file; set TMPDIR")?;
        }
        let mut records = self.decoder.push(&chunk)?;
        records.retain(|record| record.key.starts_with(self.prefix));
        Ok(Some(records))
    }
}
