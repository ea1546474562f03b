//! The file format of `annulus kv export`, which `docs/reference/formats.md` specifies. Every later release must read
//! version 1.
//!
//! A backup is a header, one line of JSON for each key, and a trailer with a checksum. [`Encoder`] and [`Decoder`] hold
//! one line at a time, and need no codecs.

#[cfg(test)]
mod tests;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::pair::MAX_VALUE_LEN;
use crate::escape::printable_json;

const FORMAT: &str = "annulus-values";
const VERSION: u64 = 1;

/// Maximum length of a line in bytes: the largest value in Base64, and 64 KiB for its key and codec id.
pub const MAX_LINE: usize = MAX_VALUE_LEN.div_ceil(3) * 4 + (64 << 10);

/// The number of lines after which a file without a header counts as foreign.
const MAX_PREAMBLE_LINES: u64 = 100;

/// One key of a backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// The full key, without `kv.root`.
    pub key: String,
    /// The id of the value's codec.
    pub codec: String,
    /// The value as that codec encoded it.
    pub value: Vec<u8>,
}

#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum Line {
    Record { key: String, codec: String, value: String },
    Header { format: String, version: u64 },
    Trailer { keys: u64, sha256: String },
    Failure { error: String },
}

/// Why a backup is unusable.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum BackupError {
    /// The first line is not the header.
    #[error("it is not a backup from `annulus kv export`")]
    Foreign,
    /// The header names an unknown version.
    #[error("the backup has format version {0}, and this release reads version {VERSION}; use a newer release")]
    Version(u64),
    /// The input ends before the trailer.
    #[error("the backup is truncated: it ends in line {0}, before its checksum")]
    Truncated(u64),
    /// A line is invalid, or the trailer does not match.
    #[error("the backup is damaged at line {line}: {reason}")]
    Damaged {
        /// The line's number, from 1.
        line: u64,
        /// A description of the fault.
        reason: String,
    },
    /// The line with this number has text from another source.
    #[error(
        "line {0} has other output, probably from a terminal or standard error. Remove that output, or export again \
         without a terminal (no -t)"
    )]
    OtherOutput(u64),
    /// The exporter wrote this error in place of the trailer.
    #[error("the export failed: {}", crate::escape::printable(.0))]
    Failed(String),
}

/// Writes a backup. The caller concatenates the returned lines.
#[derive(Debug, Default)]
pub struct Encoder {
    hash: Sha256,
    keys: u64,
}

impl Encoder {
    /// Returns the line of a record, preceded by the header if it is the first.
    pub fn record(&mut self, Record { key, codec, value }: Record) -> String {
        let header = self.pending_header();
        self.keys += 1;
        header + &self.line(&Line::Record { key, codec, value: BASE64_STANDARD.encode(value) })
    }

    /// Returns the end of a complete backup.
    #[must_use]
    pub fn finish(mut self) -> String {
        let header = self.pending_header();
        header + &self.line(&Line::Trailer { keys: self.keys, sha256: checksum(&self.hash) })
    }

    /// Returns the end of an export that failed. A [`Decoder`] rejects the backup with this reason.
    #[must_use]
    pub fn fail(mut self, error: String) -> String {
        self.pending_header() + &self.line(&Line::Failure { error })
    }

    fn pending_header(&mut self) -> String {
        match self.keys {
            0 => self.line(&Line::Header { format: FORMAT.to_owned(), version: VERSION }),
            _ => String::new(),
        }
    }

    fn line(&mut self, line: &Line) -> String {
        // Strings and integers always serialise.
        let json = serde_json::to_string(line).unwrap_or_default();
        // The checksum covers the escapes, so they cannot be added later for a terminal.
        let text = [&*printable_json(&json), "\n"].concat();
        self.hash.update(&text);
        text
    }
}

/// Reads a backup in chunks of any size. Its records are unverified until [`Decoder::finish`] succeeds.
///
/// It skips blank lines, and the command's progress lines, which a terminal mixes into the backup.
#[derive(Debug, Default)]
pub struct Decoder {
    hash: Sha256,
    /// The start of a line whose end has not arrived.
    partial: Vec<u8>,
    /// The number of complete lines.
    lines: u64,
    keys: u64,
    /// The first line of other output before the header. It is reported only if a header follows.
    preamble: Option<u64>,
    has_header: bool,
    has_trailer: bool,
}

impl Decoder {
    /// Returns the records that `chunk` completes.
    ///
    /// # Errors
    /// Returns the first fault. The decoder must not be used afterwards.
    pub fn push(&mut self, chunk: &[u8]) -> Result<Vec<Record>, BackupError> {
        let mut records = Vec::new();
        for piece in chunk.split_inclusive(|byte| *byte == b'\n') {
            if self.partial.len() + piece.len() > MAX_LINE {
                return Err(self.invalid(format!("the line has more than {MAX_LINE} bytes")));
            }
            self.partial.extend_from_slice(piece);
            if piece.ends_with(b"\n") {
                records.extend(self.end_line()?);
            }
        }
        Ok(records)
    }

    /// Checks that the backup is complete.
    ///
    /// # Errors
    /// Returns [`BackupError::Truncated`], or [`BackupError::Foreign`] if even the header is missing.
    pub fn finish(mut self) -> Result<(), BackupError> {
        let line = self.lines + 1;
        // The last line may lack its line ending.
        let last = self.end_line();
        if self.has_trailer {
            return last.map(drop);
        }
        Err(if self.has_header { BackupError::Truncated(line) } else { BackupError::Foreign })
    }

    fn end_line(&mut self) -> Result<Option<Record>, BackupError> {
        let text = std::mem::take(&mut self.partial);
        let Ok(line) = serde_json::from_slice(&text) else {
            self.skip(String::from_utf8_lossy(&text).trim())?;
            self.lines += 1;
            return Ok(None);
        };
        let record = self.accept(line)?;

        // The checksum survives a conversion of the line endings.
        self.hash.update(text.trim_ascii_end());
        self.hash.update(b"\n");
        self.lines += 1;
        Ok(record)
    }

    /// Checks that a line that is no part of the format can be skipped.
    fn skip(&mut self, text: &str) -> Result<(), BackupError> {
        let line = self.lines + 1;
        if text.is_empty() || is_export_progress_line(text) {
            return Ok(());
        }
        if !self.has_header && !text.contains(FORMAT) {
            self.preamble.get_or_insert(line);
            return if line < MAX_PREAMBLE_LINES { Ok(()) } else { Err(BackupError::Foreign) };
        }
        if !text.starts_with(['{', '"']) || text.contains('\u{1b}') || text.contains("exporting: ") {
            return Err(BackupError::OtherOutput(line));
        }
        let reason =
            "the line is not a valid record; it may have been wrapped, reformatted or saved in another encoding";
        Err(BackupError::Damaged { line, reason: reason.to_owned() })
    }

    fn accept(&mut self, line: Line) -> Result<Option<Record>, BackupError> {
        match line {
            _ if self.has_trailer => Err(self.invalid("data follows the checksum")),
            Line::Header { format, version } if !self.has_header && format == FORMAT => {
                self.has_header = true;
                match self.preamble {
                    _ if version != VERSION => Err(BackupError::Version(version)),
                    Some(line) => Err(BackupError::OtherOutput(line)),
                    None => Ok(None),
                }
            }
            _ if !self.has_header => Err(BackupError::Foreign),
            Line::Header { .. } => Err(self.invalid("a second backup starts here")),
            Line::Record { key, codec, value } => {
                let value = BASE64_STANDARD.decode(value).map_err(|_| self.invalid("the value is not Base64"))?;
                self.keys += 1;
                Ok(Some(Record { key, codec, value }))
            }
            Line::Trailer { keys, sha256 } if keys == self.keys && sha256 == checksum(&self.hash) => {
                self.has_trailer = true;
                Ok(None)
            }
            Line::Trailer { .. } => Err(self.invalid(
                "the checksum or key count does not match the lines before it. They were edited, or a shell converted \
                 their encoding",
            )),
            Line::Failure { error } => Err(BackupError::Failed(error)),
        }
    }

    /// Returns the error for a fault in the current line.
    fn invalid(&self, reason: impl Into<String>) -> BackupError {
        match self.has_header {
            false => BackupError::Foreign,
            true => BackupError::Damaged { line: self.lines + 1, reason: reason.into() },
        }
    }
}

/// Returns `true` for the lines that a successful `annulus kv export` writes to standard error.
fn is_export_progress_line(line: &str) -> bool {
    let words: Vec<&str> = line.splitn(3, ' ').collect();
    matches!(words[..], ["exporting:" | "exported", _, "key" | "keys"])
}

fn checksum(hash: &Sha256) -> String {
    hash.clone().finalize().iter().map(|byte| format!("{byte:02x}")).collect()
}
