//! Streaming compression of a snappy block.

use snap::Error;
use snap::raw::{Encoder, max_compress_len};

/// Snappy compresses pieces of this size independently, with no references between them.
const PIECE: usize = 1 << 16;

/// Compresses data as it is written, with output identical to [`Encoder::compress_vec`]. Each piece is compressed while
/// it is in the CPU cache and its buffer is reused, so a large value needs little more memory than its output.
pub(crate) struct Packer {
    encoder: Encoder,
    /// Input that has not been compressed yet.
    plain: Vec<u8>,
    /// Scratch buffer for compressing one piece.
    piece: Vec<u8>,
    /// Space for the size header, followed by the compressed pieces.
    packed: Vec<u8>,
    /// The number of input bytes compressed so far.
    size: usize,
    /// The estimated total input size.
    expected: usize,
}

impl Packer {
    /// Creates a packer for about `expected` bytes.
    pub(crate) fn new(expected: usize) -> Self {
        let plain = Vec::with_capacity(expected.min(PIECE + PIECE / 4));
        Self { encoder: Encoder::new(), plain, piece: Vec::new(), packed: Vec::new(), size: 0, expected }
    }

    /// Appends the bytes that `write` produces.
    pub(crate) fn write(&mut self, write: impl FnOnce(&mut Vec<u8>)) -> Result<(), Error> {
        write(&mut self.plain);
        if self.plain.len() < PIECE {
            return Ok(());
        }
        let Self { encoder, plain, piece, packed, size, expected } = self;
        if packed.is_empty() {
            packed.reserve_exact(*expected);
            packed.extend(varint(*expected));
        }
        let (pieces, rest) = plain.as_chunks::<PIECE>();
        let whole = plain.len() - rest.len();
        for one in pieces {
            append(encoder, one, piece, packed)?;
        }
        *size += whole;
        plain.drain(..whole);
        Ok(())
    }

    /// Returns the finished block.
    pub(crate) fn finish(mut self) -> Result<Vec<u8>, Error> {
        if self.packed.is_empty() {
            return self.encoder.compress_vec(&self.plain);
        }
        append(&mut self.encoder, &self.plain, &mut self.piece, &mut self.packed)?;
        let size = self.size + self.plain.len();
        if u32::try_from(size).is_err() {
            return Err(Error::TooBig { given: size as u64, max: u32::MAX.into() });
        }
        // The size header usually fits the reserved space exactly, so this splice does not shift the data.
        self.packed.splice(..varint(self.expected).len(), varint(size));
        Ok(self.packed)
    }
}

/// Compresses a piece and appends it without its size header.
fn append(encoder: &mut Encoder, plain: &[u8], piece: &mut Vec<u8>, packed: &mut Vec<u8>) -> Result<(), Error> {
    piece.resize(max_compress_len(plain.len()), 0);
    let end = encoder.compress(plain, piece)?;
    let begin = 1 + piece.iter().take_while(|byte| **byte >= 0x80).count();
    packed.extend_from_slice(&piece[begin..end]);
    Ok(())
}

/// Encodes a block's size header: seven bits per byte, least significant first.
fn varint(mut size: usize) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(5);
    while size >= 0x80 {
        bytes.push(size as u8 | 0x80);
        size >>= 7;
    }
    bytes.push(size as u8);
    bytes
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use proptest::prelude::*;
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn incremental_and_one_shot_compression_give_the_same_block(
            parts in prop::collection::vec((0..100_000_usize, 0..3_u8), 0..5),
            expected in prop::sample::select(vec![0, 100, 1 << 14, 300_000, 1 << 21]),
            seed in any::<u64>(),
        ) {
            let mut chance = SmallRng::seed_from_u64(seed);
            let mut all = Vec::new();
            let mut packer = Packer::new(expected);
            for (len, kind) in parts {
                // Generate incompressible, moderately compressible or highly compressible data.
                let part: Vec<u8> = match kind {
                    0 => (0..len).map(|_| chance.random()).collect(),
                    1 => (0..len).map(|_| chance.random_range(0..4)).collect(),
                    _ => vec![7; len],
                };
                packer.write(|out| out.extend(&part)).unwrap();
                all.extend(part);
            }
            let packed = packer.finish().unwrap();
            // Avoid `assert_eq`, which would print all the data.
            prop_assert!(packed == Encoder::new().compress_vec(&all).unwrap(), "{} bytes", all.len());
        }
    }
}
