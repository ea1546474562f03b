//! Who serves a key while nothing is wrong with anybody: one read of memory for most keys.
//!
//! A look-up in a large ring costs what it waits for memory: a search of the sorted tokens reads some twenty places far
//! apart, and then there are the owner and its neighbours. So the circle is cut into equal parts, so many that a part
//! has a handful of tokens, and all that a look-up needs of a part lies in one [`Line`] of 64 bytes, as much as a
//! processor reads at once.
//!
//! The fewer lines there are, the more of them a processor has at hand. So a line has each owner once: who else serves
//! the keys before a token owns one of the next tokens, and is named by its place among them. That takes five bytes a
//! token. Keys behind the last token that a line has room for are in a short list beside the lines.
//!
//! Lines are kept in [`Chunk`]s. When tokens change hands only those lines are made anew that one of them matters to,
//! in copies of their chunks; all others are shared.

use std::sync::Arc;

#[cfg(test)]
mod tests;

use super::Members;
use super::settled::Settled;
use crate::prefetch::prefetch;

/// Tokens that a line has room for.
const TOKENS: usize = 11;

/// Tokens of a line, on average. With six, one line in fifty has more than eleven; and a key there is as a rule before
/// the twelfth: one key in 250 is not.
const USUAL: usize = 6;

/// Replicas that a line has room for.
pub(super) const INLINE: usize = 3;

/// Most replicas of a key that are kept ready.
pub(super) const WIDEST: usize = 16;

/// Lines of a chunk: a page of memory.
const LINES: usize = 64;

/// The end of a part, in place of a token: no key of the part is behind it.
const END: u64 = 0x7FFF;

/// A one in each of four numbers of sixteen bits.
const ONES: u64 = 0x0001_0001_0001_0001;

/// In place of who else serves a key: a line does not know who does. No line has these places, so the check of bounds
/// that a look-up needs anyway finds it.
const UNKNOWN: u8 = 0xFF;

/// Likewise: the replicas are in a list.
const LISTED: u8 = 0xEE;

/// A part of the circle.
#[derive(Clone, Copy, Debug)]
#[repr(C, align(64))]
struct Line {
    /// How far into the part each token lies, in 32 768ths and in order; and [`END`] in the places that are left.
    /// Each has sixteen bits, one more than it needs, so that four are subtracted at once; the low byte first.
    tokens: [[u8; 2]; TOKENS + 1],
    /// The owner of each token; and then, in their order, who serves the keys behind the last one.
    owners: [u16; TOKENS + INLINE],
    /// Who serves the keys before each token besides its owner, and those behind the last one besides the first: two
    /// places in `owners`, four bits for each.
    others: [u8; TOKENS + 1],
}

const _: () = assert!(size_of::<Line>() == 64);

/// Some lines that lie one after the other.
#[derive(Clone, Debug)]
struct Chunk {
    lines: [Line; LINES],
    /// Lists of replicas, one after the other, where a line has no room for them: then the numbers of lists are in
    /// place of `owners`.
    lists: Vec<u32>,
    /// Of lines with too many tokens: the last one that they have and all behind it, in order, each with the replicas
    /// of the keys from there on. Empty where there are `lists`.
    beyond: Vec<(u32, [u16; INLINE])>,
}

/// Where a line has the replicas of a key.
struct Found<'a> {
    chunk: &'a Chunk,
    line: &'a Line,
    /// How many tokens of the line are before the key.
    passed: usize,
}

/// See the file.
#[derive(Clone, Debug)]
pub(super) struct Index {
    chunks: Vec<Arc<Chunk>>,
    /// How many lines there are.
    lines: usize,
    /// Replicas of a key: as many for each.
    width: usize,
    /// Whether a line has no room for replicas.
    is_wide: bool,
}

/// The first and the last line of a chunk.
const fn all_of(chunk: usize) -> (usize, usize) {
    (chunk * LINES, chunk * LINES + LINES - 1)
}

impl Line {
    const EMPTY: Self = Self {
        tokens: [(END as u16).to_le_bytes(); TOKENS + 1],
        owners: [0; TOKENS + INLINE],
        others: [UNKNOWN; TOKENS + 1],
    };

    /// Where the replicas are of which the first one is at this place. The others are further on; where there are
    /// fewer, the first one stands for them.
    fn others(&self, place: usize, replicas: &[u32]) -> u8 {
        let find = |number: usize| {
            let is_it = |owner: &u16| replicas.get(number) == Some(&u32::from(*owner));
            place + self.owners[place..].iter().position(is_it).unwrap_or_default()
        };
        (find(1) | find(2) << 4) as u8
    }
}

impl Chunk {
    const EMPTY: Self = Self { lines: [Line::EMPTY; LINES], lists: Vec::new(), beyond: Vec::new() };
}

/// Whether lines have no room for the replicas of a key, or for the number of an instance.
fn is_wide(ring: &Settled<'_>) -> bool {
    ring.width > INLINE || ring.places.len() > 1 << u16::BITS
}

impl Index {
    /// The index of a ring; `None` for one without tokens, or with more replicas of a key than are kept.
    pub(super) fn new(ring: &Settled<'_>) -> Option<Self> {
        let (width, tokens) = (ring.width, ring.claims.len());
        if tokens == 0 || width > WIDEST {
            return None;
        }
        let chunks = tokens.div_ceil(USUAL * LINES);
        let mut index = Self { chunks: Vec::new(), lines: chunks * LINES, width, is_wide: is_wide(ring) };
        // Backwards, because who serves the keys before a token follows from who serves those behind it.
        let mut replicas = ring.replicas(u32::MAX);
        let chunks = (0..chunks).rev().map(|number| {
            let mut chunk = Chunk::EMPTY;
            index.fill(&mut chunk, all_of(number), ring, &mut replicas);
            Arc::new(chunk)
        });
        let mut chunks: Vec<Arc<Chunk>> = chunks.collect();
        chunks.reverse();
        index.chunks = chunks;
        Some(index)
    }

    /// The index of a ring in which some tokens were `touched` since this one was made. `None` where it is better made
    /// anew.
    pub(super) fn follow(&self, ring: &Settled<'_>, touched: &[u32]) -> Option<Self> {
        let usual = self.lines * USUAL;
        let grown = ring.claims.len() > usual * 4 / 3 || ring.claims.len() + USUAL * LINES < usual * 2 / 3;
        if grown || (ring.width, is_wide(ring)) != (self.width, self.is_wide) {
            return None;
        }
        // By chunk: the first and the last line to be made anew.
        let mut stale: Vec<Option<(usize, usize)>> = vec![None; self.chunks.len()];
        let mut touch = |first: usize, last: usize| {
            for (number, stale) in stale.iter_mut().enumerate().take(last / LINES + 1).skip(first / LINES) {
                let (first, last) = (first.max(all_of(number).0), last.min(all_of(number).1));
                let (from, to) = stale.unwrap_or((first, last));
                *stale = Some((from.min(first), to.max(last)));
            }
        };
        for token in touched {
            let reach = ring.reach(*token)?;
            let (first, last) = (self.line_of(reach), self.line_of(*token));
            if reach <= *token {
                touch(first, last);
            } else {
                touch(first, self.lines - 1);
                touch(0, last);
            }
        }
        let mut next = self.clone();
        for (number, (chunk, stale)) in next.chunks.iter_mut().zip(stale).enumerate() {
            let Some(mut lines) = stale else { continue };
            let chunk = Arc::make_mut(chunk);
            // Lists are not taken out, so they all begin anew.
            if self.is_wide {
                (lines, *chunk) = (all_of(number), Chunk::EMPTY);
            }
            let behind = self.first_key(lines.1 + 1).map_or(u32::MAX, |next| next - 1);
            self.fill(chunk, lines, ring, &mut ring.replicas(behind));
        }
        Some(next)
    }

    /// The line of a key, and how far into its part the key lies, as [`Line`] has it.
    #[inline(always)]
    fn place_of(&self, key: u32) -> (usize, u64) {
        let at = u64::from(key) * self.lines as u64;
        ((at >> u32::BITS) as usize, at >> 17 & END)
    }

    fn line_of(&self, key: u32) -> usize {
        self.place_of(key).0
    }

    /// The first key of a line; `None` behind the last one.
    fn first_key(&self, line: usize) -> Option<u32> {
        u32::try_from(((line as u64) << u32::BITS).div_ceil(self.lines as u64)).ok()
    }

    /// Makes some lines of a chunk anew, from the first to the last. `replicas`: those of the keys behind them, and
    /// then those of the keys before their first token.
    fn fill(&self, chunk: &mut Chunk, (first, last): (usize, usize), ring: &Settled<'_>, replicas: &mut Members) {
        let end = self.first_key(last + 1);
        let mut tokens: Vec<(u32, u32)> = Vec::with_capacity((last + 1 - first) * USUAL * 2);
        let all = ring.claims.from(self.first_key(first).unwrap_or(u32::MAX));
        let here = all.take_while(|(token, _)| end.is_none_or(|end| **token < end));
        tokens.extend(here.map(|(token, owner)| (*token, *owner)));
        let Chunk { lines, lists, beyond: listed } = chunk;
        listed.retain(|(token, _)| !(first..=last).contains(&self.line_of(*token)));
        let mut list = |token: u32, replicas: &Members| {
            if !self.is_wide {
                listed.push((token, std::array::from_fn(|at| replicas.get(at).map_or(0, |one| *one as u16))));
            }
        };
        let mut note = |line: &mut Line, place: usize, replicas: &Members| {
            if self.is_wide {
                (line.others[place], line.owners[place]) = (LISTED, (lists.len() / self.width) as u16);
                lists.extend_from_slice(replicas);
            } else {
                line.others[place] = line.others(place, replicas);
            }
        };
        let mut rest = &tokens[..];
        for number in (first..=last).rev() {
            let here = rest.iter().rev().take_while(|(token, _)| self.line_of(*token) == number).count();
            let (before, here) = rest.split_at(rest.len() - here);
            rest = before;
            let (here, beyond) = here.split_at(here.len().min(TOKENS));
            for (token, owner) in beyond.iter().rev() {
                list(*token, replicas);
                ring.pass(*owner, replicas);
            }
            let line = &mut lines[number % LINES];
            *line = Line::EMPTY;
            for (owner, replica) in line.owners[here.len()..].iter_mut().zip(replicas.iter()) {
                *owner = *replica as u16;
            }
            // Where there are more tokens, the line does not say which keys are before the next one.
            if beyond.is_empty() {
                note(line, here.len(), replicas);
            } else {
                list(here[TOKENS - 1].0, replicas);
            }
            for (place, (token, owner)) in here.iter().enumerate().rev() {
                ring.pass(*owner, replicas);
                line.tokens[place] = (self.place_of(*token).1 as u16).to_le_bytes();
                line.owners[place] = *owner as u16;
                note(line, place, replicas);
            }
        }
        listed.sort_unstable_by_key(|(token, _)| *token);
    }

    /// The line of this number, and the chunk that it lies in.
    #[inline(always)]
    fn line(&self, number: usize) -> Option<(&Chunk, &Line)> {
        let chunk = &**self.chunks.get(number / LINES)?;
        Some((chunk, &chunk.lines[number % LINES]))
    }

    /// Where the replicas of a key are to be found. `None` where it lies so near to a token that the line cannot tell
    /// on which side.
    #[inline(always)]
    fn look(&self, key: u32) -> Option<Found<'_>> {
        let (number, part) = self.place_of(key);
        let (chunk, line) = self.line(number)?;
        // Where a key falls cannot be guessed, so there is no branch for a token. The highest bit of each difference
        // says whether the token is before the key.
        let lanes = (part + END) * ONES;
        let fours = line.tokens.as_flattened().as_chunks().0.iter().map(|four| u64::from_le_bytes(*four));
        let before: u64 = fours.map(|four| (lanes - four) >> 15 & ONES).sum();
        // The highest of four sums is that of all four.
        let passed = (before.wrapping_mul(ONES) >> 48) as usize;
        let is_near = u16::from_le_bytes(*line.tokens.get(passed)?) == part as u16;
        (!is_near).then_some(Found { chunk, line, passed })
    }

    /// The replicas of a key, if its line has them: nearly always, unless there are more than three or the ring is
    /// huge. As many count as [`Index::width`] says; the first one stands for those that do not.
    #[inline(always)]
    pub(super) fn glance(&self, key: u32) -> Option<[u32; INLINE]> {
        let Found { line, passed, .. } = self.look(key)?;
        let others = usize::from(line.others[passed]);
        let owner = |place: usize| line.owners.get(place).copied().map(u32::from);
        Some([owner(passed)?, owner(others & 15)?, owner(others >> 4)?])
    }

    /// Has the lines of these keys fetched from memory, all at once.
    pub(super) fn prefetch(&self, keys: &[u32]) {
        let lines = keys.iter().filter_map(|key| self.line(self.line_of(*key)));
        prefetch(lines.map(|(_, line)| usize::from(line.others[0])));
    }

    /// The replicas of a key that is behind all tokens that its line has room for.
    fn beyond(&self, key: u32) -> Option<[u32; INLINE]> {
        let line = self.line_of(key);
        let listed = &self.chunks[line / LINES].beyond;
        let (token, replicas) = listed[..listed.partition_point(|(token, _)| *token <= key)].last()?;
        (self.line_of(*token) == line).then(|| replicas.map(u32::from))
    }

    /// Replicas of a key: as many for each.
    #[inline]
    pub(super) const fn width(&self) -> usize {
        self.width
    }

    /// The replicas of a key; `None` where only a walk finds them.
    pub(super) fn replicas(&self, key: u32) -> Option<Members> {
        if !self.is_wide {
            let found = self.glance(key).or_else(|| self.beyond(key))?;
            return Some(Members::from_slice(&found[..self.width]));
        }
        let Found { chunk, line, passed } = self.look(key).filter(|it| it.line.others[it.passed] == LISTED)?;
        let list = usize::from(line.owners[passed]) * self.width;
        Some(Members::from_slice(&chunk.lists[list..][..self.width]))
    }

    /// The last key up to which both answer the same from this one on, as far as that is known without work.
    pub(super) fn shared_until(&self, other: &Self, key: u32) -> Option<u32> {
        if self.lines != other.lines {
            return None;
        }
        let first = self.line_of(key) / LINES;
        let chunks = self.chunks.iter().zip(&other.chunks).skip(first);
        let shared = chunks.take_while(|(one, other)| Arc::ptr_eq(one, other)).count();
        let next = (shared > 0).then(|| self.first_key((first + shared) * LINES))?;
        Some(next.map_or(u32::MAX, |next| next - 1))
    }
}
