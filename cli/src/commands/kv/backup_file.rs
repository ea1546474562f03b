//! Reads the records of a backup, without holding them all in memory.

use std::io::Read;

use annulus_core::kv::backup::{BackupError, Decoder, Record};
use anyhow::{Result, anyhow};

use super::saved_file::SavedFile;

/// The size of one read.
const CHUNK_BYTES: u64 = 256 << 10;

/// One pass over a backup. The backup is intact if the pass ends without an error.
pub(super) struct BackupRecords<'a> {
    source: Box<dyn Read + 'a>,
    prefix: &'a str,
    /// `None` after the end or an error.
    decoder: Option<Decoder>,
    decoded: std::vec::IntoIter<Record>,
}

impl<'a> BackupRecords<'a> {
    /// Reads the records under `prefix` from the start of the file.
    pub(super) fn new(file: &'a mut SavedFile, prefix: &'a str) -> Result<Self> {
        let source = file.text()?.reader;
        Ok(Self { source, prefix, decoder: Some(Decoder::default()), decoded: Vec::new().into_iter() })
    }

    fn read_chunk(&mut self, mut decoder: Decoder) -> Result<()> {
        let mut chunk = Vec::new();
        self.source.by_ref().take(CHUNK_BYTES).read_to_end(&mut chunk)?;
        if chunk.is_empty() {
            return decoder.finish().map_err(explain);
        }
        self.decoded = decoder.push(&chunk).map_err(explain)?.into_iter();
        self.decoder = Some(decoder);
        Ok(())
    }
}

impl Iterator for BackupRecords<'_> {
    type Item = Result<Record>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let Some(record) = self.decoded.find(|record| record.key.starts_with(self.prefix)) {
                return Some(Ok(record));
            }
            let decoder = self.decoder.take()?;
            if let Err(error) = self.read_chunk(decoder) {
                return Some(Err(error));
            }
        }
    }
}

fn explain(error: BackupError) -> anyhow::Error {
    match error {
        BackupError::Foreign => anyhow!("{error}. For JSON from Consul or etcd, pass --into PREFIX"),
        _ => error.into(),
    }
}
