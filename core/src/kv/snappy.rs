//! The raw snappy blocks in which dskit keeps its values.

mod packer;

pub(crate) use self::packer::Packer;

/// What is in a block. The bytes come from others, so one that declares more than `most` bytes, or than snappy can make
/// of so many, is refused before anything is allocated for it.
pub(crate) fn unpack(block: &[u8], most: usize) -> Result<Vec<u8>, String> {
    declared(block, most)?;
    snap::raw::Decoder::new().decompress_vec(block).map_err(damaged)
}

/// How much is in a block, as it says itself; see [`unpack`].
fn declared(block: &[u8], most: usize) -> Result<usize, String> {
    let declared = snap::raw::decompress_len(block).map_err(|error| format!("not a snappy block: {error}"))?;
    // Snappy's best is 64 bytes for 3, so a block that promises more lies.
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

/// Who writes a block packs so many bytes for themselves, and repeats nothing beyond them.
const PIECE: usize = 1 << 16;

/// What is in a block, piece by piece, for whoever reads it from front to end: a large value then takes the memory of
/// one piece, the same for each, which stays in the processor's cache. A block that is not made of pieces comes as one.
pub(crate) struct Pieces<'a> {
    /// A block that is one piece, unless it was taken.
    whole: Option<&'a [u8]>,
    /// Those that were not taken: packed, and without their sizes.
    pieces: std::vec::IntoIter<&'a [u8]>,
    /// How much is in all that were not taken.
    left: usize,
    /// A piece as a block of its own.
    block: Vec<u8>,
}

impl<'a> Pieces<'a> {
    /// Refuses what [`unpack`] refuses.
    pub(crate) fn of(block: &'a [u8], most: usize) -> Result<Self, String> {
        let left = declared(block, most)?;
        let pieces = if left > PIECE { pieces(block, left) } else { None };
        let whole = pieces.is_none().then_some(block);
        Ok(Self { whole, pieces: pieces.unwrap_or_default().into_iter(), left, block: Vec::new() })
    }

    /// Whether all were taken.
    pub(crate) fn is_empty(&self) -> bool {
        self.whole.is_none() && self.pieces.as_slice().is_empty()
    }

    /// Appends what is in the next piece. False if there is none.
    pub(crate) fn append_next(&mut self, out: &mut Vec<u8>) -> Result<bool, String> {
        let (size, block) = match (self.whole.take(), self.pieces.next()) {
            (Some(whole), _) => (self.left, whole),
            (None, Some(piece)) => {
                let size = self.left.min(PIECE);
                self.block.clear();
                // The size, seven bits a byte: always in three.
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

/// The pieces that a block is made of, if each can be read without the others. Of a damaged block they may be anything:
/// that is found when they are read.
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

/// What a block is made of: bytes, and repetitions of what was before.
struct Element {
    /// How many bytes it stands for.
    len: usize,
    /// How far back those begin that it repeats; 0 when it holds them itself.
    back: usize,
    /// Where the next one begins.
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

    /// Whether both ways find the same in a block, or both that it is damaged. Returns how many pieces there were.
    fn agree(block: &[u8]) -> Option<usize> {
        match (by_pieces(block), unpack(block, MOST)) {
            (Ok((all, count)), Ok(whole)) => {
                // Without `assert_eq`, which would print all of it.
                assert!(all == whole, "{} and {} bytes", all.len(), whole.len());
                Some(count)
            }
            (Err(_), Err(_)) => None,
            (pieces, whole) => panic!("{:?}, but whole {:?}", pieces.map(|_| ()), whole.map(|_| ())),
        }
    }

    /// A block of these elements: bytes that it holds (`None`), or that are so far back.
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
    fn what_is_packed_comes_in_pieces_of_64_kb_and_what_is_not_made_of_them_in_one() {
        for (len, expected) in [(0, 1), (1, 1), (PIECE, 1), (PIECE + 1, 2), (3 * PIECE, 3), (4 * PIECE - 1, 4)] {
            let plain: Vec<u8> = (0..len).map(|at| ((at * at) >> 7) as u8).collect();
            let packed = snap::raw::Encoder::new().compress_vec(&plain).unwrap();
            assert_eq!(agree(&packed), Some(expected), "{len} bytes");
        }
        let half = PIECE / 2;
        assert_eq!(agree(&block(&[(half, None), (half, None), (half, None)])), Some(2));
        // Over the end of a piece, and from one into the one before.
        assert_eq!(agree(&block(&[(half + 1, None), (half, None), (half, None)])), Some(1));
        assert_eq!(agree(&block(&[(half, None), (half, None), (60, Some(1))])), Some(1));
        assert_eq!(agree(&block(&[(half, None), (half, None), (60, None), (60, Some(60))])), Some(2));
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(128))]

        #[test]
        fn in_pieces_or_as_a_whole_a_block_holds_the_same(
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
