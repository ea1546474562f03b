//! An ingester's lines, in memory and in a file. This module does not use the ring.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::ops::Bound::{Excluded, Unbounded};
use std::path::Path;

use serde::{Deserialize, Serialize};

/// A log line. Equal lines count as one, so a write can be repeated, and the replicas' lines can be merged.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Line {
    /// The time that the client has given the line.
    pub time: u64,
    /// The line's source. All lines of a stream have the same replicas.
    pub stream: String,
    /// The content.
    pub text: String,
}

/// One line of the file.
#[derive(Serialize, Deserialize)]
struct Record {
    tenant: String,
    lines: Vec<Line>,
}

/// The lines of all tenants.
pub struct Log {
    file: File,
    /// The length of the file's complete records.
    length: u64,
    tenants: BTreeMap<String, BTreeSet<Line>>,
}

impl Log {
    /// Opens or creates a log, and ignores a last record that a crash has cut short.
    pub fn open(path: &Path) -> io::Result<Self> {
        let mut file = File::options().create(true).read(true).append(true).open(path)?;
        // A new file survives a power cut only if its directory is synced.
        File::open(path.canonicalize()?.with_file_name(""))?.sync_all()?;
        let mut bytes = Vec::new();
        file.read_to_end(&mut bytes)?;

        let mut log = Self { file, length: 0, tenants: BTreeMap::new() };
        for text in bytes.split_inclusive(|byte| *byte == b'\n').filter(|text| text.ends_with(b"\n")) {
            log.index(serde_json::from_slice(text)?, text.len());
        }
        // The previous process may have ended between a write and its sync.
        log.file.sync_data()?;
        Ok(log)
    }

    /// Adds lines, and returns when they are on disk.
    pub fn append(&mut self, tenant: String, mut lines: Vec<Line>) -> io::Result<()> {
        if let Some(known) = self.tenants.get(&tenant) {
            lines.retain(|line| !known.contains(line));
        }
        if lines.is_empty() {
            return Ok(());
        }
        let record = Record { tenant, lines };
        let mut text = serde_json::to_vec(&record)?;
        text.push(b'\n');

        // Remove the remains of a failed write.
        self.file.set_len(self.length)?;
        self.file.write_all(&text)?;
        self.file.sync_data()?;
        self.index(record, text.len());
        Ok(())
    }

    fn index(&mut self, record: Record, bytes: usize) {
        self.length += bytes as u64;
        self.tenants.entry(record.tenant).or_default().extend(record.lines);
    }

    /// Iterates over the tenants' names.
    pub fn tenants(&self) -> impl Iterator<Item = &String> {
        self.tenants.keys()
    }

    /// Iterates in order over a tenant's lines that follow `after`.
    pub fn lines(&self, tenant: &str, after: Option<&Line>) -> impl Iterator<Item = &Line> {
        let start = after.map_or(Unbounded, Excluded);
        self.tenants.get(tenant).map(|lines| lines.range((start, Unbounded))).into_iter().flatten()
    }
}
