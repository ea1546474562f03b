//! A record of the layers that a decoder processed and the position where it stopped.
//!
//! These few numbers are recorded for every packet and stream. [`inspect`](super::inspect) builds its report from them,
//! so the report cannot disagree with the decoder.

/// A decoding stage: a layer of a packet or stream, or the innermost message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Stage {
    /// The framing of dskit's TCP transport.
    Grafana,
    /// The label header.
    #[default]
    Label,
    /// AES-GCM encryption of a packet or of a stream's message.
    Encryption,
    /// The checksum.
    Crc,
    /// LZW or snappy.
    Compression,
    /// Several messages in one packet.
    Compound,
    /// A message.
    Message,
}

impl Stage {
    /// Returns the name used in JSON.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Grafana => "grafana",
            Self::Label => "label",
            Self::Encryption => "encryption",
            Self::Crc => "crc",
            Self::Compression => "compression",
            Self::Compound => "compound",
            Self::Message => "message",
        }
    }
}

/// Details of a decrypted layer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DecryptionInfo {
    /// Its version byte.
    pub(super) version: u8,
    /// The index of the key that decrypted it.
    pub(super) key: usize,
    /// Encrypted length, in bytes.
    pub(super) sealed: usize,
    /// Plaintext length, in bytes.
    pub(super) plain: usize,
}

/// Details of a decompressed layer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DecompressionInfo {
    /// The number of the algorithm.
    pub(super) algorithm: u8,
    /// Compressed length, in bytes.
    pub(super) packed: usize,
    /// Decompressed length, in bytes.
    pub(super) plain: usize,
}

/// The layers decoded so far, and the current stage.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct DecodeTrace {
    pub(super) stage: Stage,
    /// The byte offset in the current layer at which the decoder stopped.
    pub(super) offset: usize,
    pub(super) opened: Option<DecryptionInfo>,
    pub(super) crc: Option<u32>,
    pub(super) unpacked: Option<DecompressionInfo>,
}

impl DecodeTrace {
    /// Starts the next stage.
    pub(super) fn enter(&mut self, stage: Stage) {
        self.stage = stage;
        self.offset = 0;
    }

    /// Records the offset of an error in the current layer and returns the error.
    pub(super) fn stop<E>(&mut self, offset: usize, error: E) -> E {
        self.offset = offset;
        error
    }
}
