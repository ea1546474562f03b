//! Raw snappy blocks, the format in which dskit stores values.

mod packer;

pub(crate) use self::packer::Packer;

/// Decompresses an untrusted block. Before allocating, rejects a block that declares more than `most` bytes or more
/// than snappy could expand it to.
pub(crate) fn unpack(block: &[u8], most: usize) -> Result<Vec<u8>, String> {
    declared(block, most)?;
    snap::raw::Decoder::new().decompress_vec(block).map_err(damaged)
}

/// Returns the validated size that a block declares; see [`unpack`].
fn declared(block: &[u8], most: usize) -> Result<usize, String> {
    let declared = snap::raw::decompress_len(block).map_err(|error| format!("not a snappy block: {error}"))?;
    // Snappy expands 3 bytes to at most 64, so a larger declared size is invalid.
    let most = most.min(block.len().saturating_mul(22).saturating_add(16));
    if declared > most {
        return Err(format!(
            "a snappy block of {} bytes declares a size of {declared}, more than the limit of {most}",
            block.len()
        ));
    }
    Ok(declared)
}

fn damaged(error: snap::Error) -> String {
    format!("damaged snappy block: {error}")
}

/// Snappy encoders compress pieces of this size independently, with no references between them.
const PIECE: usize = 1 << 16;

/// Decompresses a block piece by piece, for sequential readers. A large value then reuses one piece-sized buffer, which
/// stays in the CPU cache. A block without independent pieces is returned whole.
pub(crate) struct Pieces<'a> {
    /// The unread block, if it is a single piece.
    whole: Option<&'a [u8]>,
    /// The unread pieces, compressed and without size headers.
    pieces: std::vec::IntoIter<&'a [u8]>,
    /// The uncompressed size of the unread pieces.
    left: usize,
    /// A buffer that holds one piece as a standalone block.
    block: Vec<u8>,
}

impl<'a> Pieces<'a> {
    /// Applies the same size checks as [`unpack`].
    pub(crate) fn of(block: &'a [u8], most: usize) -> Result<Self, String> {
        let left = declared(block, most)?;
        let pieces = if left > PIECE { pieces(block, left) } else { None };
        let whole = pieces.is_none().then_some(block);
        Ok(Self { whole, pieces: pieces.unwrap_or_default().into_iter(), left, block: Vec::new() })
    }

    /// Returns `true` if all pieces have been read.
    pub(crate) fn is_empty(&self) -> bool {
        self.whole.is_none() && self.pieces.as_slice().is_empty()
    }

    /// Appends the next decompressed piece, or returns `false` if none is left.
    pub(crate) fn append_next(&mut self, out: &mut Vec<u8>) -> Result<bool, String> {
        let (size, block) = match (self.whole.take(), self.pieces.next()) {
            (Some(whole), _) => (self.left, whole),
            (None, Some(piece)) => {
                let size = self.left.min(PIECE);
                self.block.clear();
                // The size as a varint, padded to three bytes.
                self.block.extend([size as u8 | 0x80, (size >> 7) as u8 | 0x80, (size >> 14) as u8]);
                self.block.extend_from_slice(piece);
                (size, &*self.block)
            }
            (None, None) => return Ok(false),
        };
        self.left -= size;
        let start = out.len();
        out.resize(start + size, 0);
        snap::raw::Decoder::new().decompress(block, &mut out[start..]).map_err(damaged)?;
        Ok(true)
    }
}

/// Splits a block into pieces, if each can be decompressed independently. A damaged block may split arbitrarily;
/// decompression detects the damage.
fn pieces(block: &[u8], declared: usize) -> Option<Vec<&[u8]>> {
    let size_of_size = 1 + block.iter().take_while(|byte| **byte >= 0x80).count();
    let mut rest = block.get(size_of_size..)?;
    let mut pieces = Vec::with_capacity(declared.div_ceil(PIECE));
    let (mut at, mut size) = (0, 0);
    while at < rest.len() {
        let Element { len, back, next } = Element::at(rest, at)?;
        if back > size || len > PIECE - size {
            return None;
        }
        (at, size) = (next, size + len);
        if size == PIECE {
            let (piece, behind) = rest.split_at_checked(at)?;
            pieces.push(piece);
            (rest, at, size) = (behind, 0, 0);
        }
    }
    let all = pieces.len() * PIECE + size;
    if size > 0 {
        pieces.push(rest);
    }
    (all == declared).then_some(pieces)
}

/// An element of a block: a literal or a back-reference.
struct Element {
    /// The uncompressed length.
    len: usize,
    /// The offset of a back-reference, or 0 for a literal.
    back: usize,
    /// The position of the next element.
    next: usize,
}

impl Element {
    fn at(packed: &[u8], at: usize) -> Option<Self> {
        let (tag, behind) = packed.get(at..)?.split_first()?;
        // Up to four bytes of a number follow. At the end of a block there may be fewer.
        let word = match behind.first_chunk() {
            Some(four) => u32::from_le_bytes(*four),
            None => behind.iter().rev().fold(0, |word, byte| word << 8 | u32::from(*byte)),
        };
        let number = |bytes: usize| (word & u32::MAX >> (32 - 8 * bytes)) as usize;
        let high = usize::from(tag >> 2);
        let (len, back, bytes) = match tag & 3 {
            0 if high < 60 => (high + 1, 0, 0),
            0 => (number(high - 59).checked_add(1)?, 0, high - 59),
            1 => (4 + (high & 7), high >> 3 << 8 | number(1), 1),
            2 => (high + 1, number(2), 2),
            _ => (high + 1, number(4), 4),
        };
        let held = if tag & 3 == 0 { len } else { 0 };
        Some(Self { len, back, next: (at + 1 + bytes).checked_add(held)? })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use proptest::prelude::*;

    use super::*;

    const MOST: usize = 1 << 20;

    fn by_pieces(block: &[u8]) -> Result<(Vec<u8>, usize), String> {
        let (mut pieces, mut all, mut count) = (Pieces::of(block, MOST)?, Vec::new(), 0);
        while !pieces.is_empty() {
            assert!(pieces.append_next(&mut all)?);
            count += 1;
        }
        assert!(!pieces.append_next(&mut all)?);
        Ok((all, count))
    }

    /// Checks that both decoders give the same result or both fail. Returns the number of pieces.
    fn agree(block: &[u8]) -> Option<usize> {
        match (by_pieces(block), unpack(block, MOST)) {
            (Ok((all, count)), Ok(whole)) => {
                // Avoid `assert_eq`, which would print all the data.
                assert!(all == whole, "{} and {} bytes", all.len(), whole.len());
                Some(count)
            }
            (Err(_), Err(_)) => None,
            (pieces, whole) => panic!("{:?}, but whole {:?}", pieces.map(|_| ()), whole.map(|_| ())),
        }
    }

    /// Builds a block from literals (`None`) and back-references with the given offsets.
    fn block(elements: &[(usize, Option<usize>)]) -> Vec<u8> {
        let mut size: usize = elements.iter().map(|(len, _)| len).sum();
        let mut block = Vec::new();
        while size >= 0x80 {
            block.push(size as u8 | 0x80);
            size >>= 7;
        }
        block.push(size as u8);
        for (number, (len, back)) in elements.iter().enumerate() {
            let less = (len - 1).to_le_bytes();
            match *back {
                None => {
                    block.extend([61 << 2, less[0], less[1]]);
                    block.extend((0..*len).map(|at| (at * 7 / 3 + number) as u8));
                }
                Some(back) if (4..12).contains(len) && back < 1 << 11 => {
                    block.extend([(back >> 8 << 5 | (len - 4) << 2 | 1) as u8, back as u8]);
                }
                Some(back) if back < 1 << 16 => block.extend([less[0] << 2 | 2, back as u8, (back >> 8) as u8]),
                Some(back) => {
                    block.push(less[0] << 2 | 3);
                    block.extend((back as u32).to_le_bytes());
                }
            }
        }
        block
    }

    #[test]
    fn block_decodes_in_64_kb_chunks_unless_elements_cross_a_boundary() {
        for (len, expected) in [(0, 1), (1, 1), (PIECE, 1), (PIECE + 1, 2), (3 * PIECE, 3), (4 * PIECE - 1, 4)] {
            let plain: Vec<u8> = (0..len).map(|at| ((at * at) >> 7) as u8).collect();
            let packed = snap::raw::Encoder::new().compress_vec(&plain).unwrap();
            assert_eq!(agree(&packed), Some(expected), "{len} bytes");
        }
        let half = PIECE / 2;
        assert_eq!(agree(&block(&[(half, None), (half, None), (half, None)])), Some(2));
        // Elements that cross a piece boundary or refer to the previous piece.
        assert_eq!(agree(&block(&[(half + 1, None), (half, None), (half, None)])), Some(1));
        assert_eq!(agree(&block(&[(half, None), (half, None), (60, Some(1))])), Some(1));
        assert_eq!(agree(&block(&[(half, None), (half, None), (60, None), (60, Some(60))])), Some(2));
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(128))]

        #[test]
        fn chunked_and_whole_block_decoding_agree(
            elements in prop::collection::vec(
                prop_oneof![
                    (prop_oneof![Just(PIECE / 2), 1..40_000_usize, 1..100_usize], Just(None::<usize>)),
                    (1..65_usize, (1..70_000_usize).prop_map(Some)),
                    (1..65_usize, (1..100_usize).prop_map(Some)),
                ],
                0..12,
            ),
            damage in prop::option::of((any::<prop::sample::Index>(), any::<u8>())),
            missing in prop::option::weighted(0.2, 0..9_usize),
        ) {
            let mut block = block(&elements);
            if let Some((at, byte)) = damage {
                let at = at.index(block.len());
                block[at] = byte;
            }
            block.truncate(block.len() - missing.unwrap_or(0).min(block.len()));
            agree(&block);
        }
    }
}
