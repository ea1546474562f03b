//! Reads an import's file as UTF-8, any number of times. It may be a pipe, gzipped, or in UTF-16.

use std::fs::File;
use std::io::{self, Cursor, Read, Seek as _, Write as _};
use std::path::Path;

use annulus_core::text::{self, SIGNATURE_BYTES, Size};
use anyhow::{Result, bail, ensure};
use encoding_rs_io::DecodeReaderBytesBuilder;
use flate2::read::MultiGzDecoder;
use tempfile::SpooledTempFile;

/// Maximum bytes of a stream that stay in memory. A pod has no temporary directory, and this fits the backup of a store
/// with the shipped manifests' limits.
const MAX_IN_MEMORY: usize = 64 << 20;

pub(super) enum SavedFile {
    Regular(File),
    Stream(RecordedStream),
}

/// The content of a [`SavedFile`].
pub(super) struct Text<'a> {
    /// UTF-8 without a byte order mark. Invalid UTF-8 is passed on, and invalid UTF-16 becomes U+FFFD.
    pub(super) reader: Box<dyn Read + 'a>,
    pub(super) was_utf16: bool,
}

impl SavedFile {
    /// Opens a file. `-` is standard input.
    pub(super) fn open(path: &Path) -> Result<Self> {
        if path == Path::new("-") {
            return Ok(Self::stream(io::stdin()));
        }
        let file = File::open(path)?;
        Ok(if file.metadata()?.is_file() { Self::Regular(file) } else { Self::stream(file) })
    }

    fn stream(source: impl Read + 'static) -> Self {
        Self::Stream(RecordedStream { source: Some(Box::new(source)), copy: SpooledTempFile::new(MAX_IN_MEMORY) })
    }

    /// Reads from the start.
    pub(super) fn text(&mut self) -> Result<Text<'_>> {
        let mut content = Peeked::new(self.rewound()?)?;
        if text::packing(&content.start) == Some("gzip") {
            content = Peeked::new(Box::new(Gunzip(MultiGzDecoder::new(content.whole()))))?;
        }
        if let Some(packing) = text::packing(&content.start) {
            bail!("it is packed with {packing}; unpack it first");
        }
        ensure!(!content.start.is_empty(), "it is empty");

        let was_utf16 = text::is_utf16(&content.start)?;
        let reader = DecodeReaderBytesBuilder::new().utf8_passthru(true).strip_bom(true).build(content.whole());
        Ok(Text { reader: Box::new(reader), was_utf16 })
    }

    fn rewound(&mut self) -> io::Result<Box<dyn Read + '_>> {
        match self {
            Self::Regular(file) => {
                file.rewind()?;
                Ok(Box::new(file))
            }
            Self::Stream(stream) => {
                stream.copy.rewind()?;
                Ok(Box::new(stream))
            }
        }
    }
}

/// A stream that keeps a copy of the bytes read so far.
pub(super) struct RecordedStream {
    /// `None` after its end, because a terminal would wait for more input.
    source: Option<Box<dyn Read>>,
    copy: SpooledTempFile,
}

impl Read for RecordedStream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let replayed = self.copy.read(buffer)?;
        let needs_source = replayed == 0 && !buffer.is_empty();
        let Some(source) = self.source.as_mut().filter(|_| needs_source) else { return Ok(replayed) };

        let length = source.read(buffer)?;
        if length == 0 {
            self.source = None;
        }
        self.copy.write_all(&buffer[..length]).map_err(|error| {
            let limit = Size(MAX_IN_MEMORY as u64);
            io::Error::other(format!(
                "input over {limit} needs a temporary file, which cannot be written: {error}. Set TMPDIR, or compress \
                 the input with gzip"
            ))
        })?;
        Ok(length)
    }
}

/// A source whose first bytes have been read to identify its format.
struct Peeked<'a> {
    start: Vec<u8>,
    rest: Box<dyn Read + 'a>,
}

impl<'a> Peeked<'a> {
    fn new(mut rest: Box<dyn Read + 'a>) -> io::Result<Self> {
        let mut start = Vec::new();
        rest.by_ref().take(SIGNATURE_BYTES as u64).read_to_end(&mut start)?;
        Ok(Self { start, rest })
    }

    fn whole(self) -> impl Read + 'a {
        Cursor::new(self.start).chain(self.rest)
    }
}

/// A decoder whose errors name gzip.
struct Gunzip<R>(MultiGzDecoder<R>);

impl<R: Read> Read for Gunzip<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer).map_err(|error| io::Error::new(error.kind(), format!("cannot unpack gzip: {error}")))
    }
}
