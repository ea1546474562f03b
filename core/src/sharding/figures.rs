//! The numbers that a participant appends to the notes of its claim. This is a wire format.
//!
//! A change of these figures never causes a publication. They travel whenever the claim does.

use super::claim::Claim;

/// Added to the message port, which is 0 if the participant has none. Participants without this note report no rates.
const PORT: u32 = 1 << 20;

/// Marks a rate. The next 14 bits hold the shard, and the rest hold the leading bits of an unsigned `f32`.
const RATE: u32 = 1 << 31;
const RATE_BITS: u32 = 17;
const DROPPED_BITS: u32 = 31 - RATE_BITS;

impl Claim {
    /// Appends the message port and the shards' requests per minute, which must be sorted by shard.
    pub(super) fn with_figures(mut self, port: Option<u16>, rates: impl Iterator<Item = (u32, u64)>) -> Self {
        let note = |(shard, rate): (u32, u64)| RATE | (shard << RATE_BITS) | ((rate as f32).to_bits() >> DROPPED_BITS);
        self.unclean.push(PORT + u32::from(port.unwrap_or(0)));
        self.unclean.extend(rates.filter(|(_, rate)| *rate > 0).map(note));
        self
    }

    pub(super) fn message_port(&self) -> Option<u16> {
        self.figure(PORT, u16::BITS).map(|port| port as u16).filter(|port| *port != 0)
    }

    /// Returns a shard's requests per minute, to within 0.2 %.
    pub(super) fn rate(&self, shard: u32) -> Option<u64> {
        self.figure(PORT, u16::BITS)?;
        let bits = self.figure(RATE | (shard << RATE_BITS), RATE_BITS).unwrap_or(0);
        Some(f32::from_bits(bits << DROPPED_BITS) as u64)
    }

    /// Returns the last `bits` bits of the note whose other bits equal those of `base`.
    fn figure(&self, base: u32, bits: u32) -> Option<u32> {
        let note = self.unclean.get(self.unclean.partition_point(|note| *note < base))?;
        note.checked_sub(base).filter(|figure| figure >> bits == 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sharding::MAX_SHARDS;
    use crate::sharding::claim::Note;

    #[test]
    fn figures_keep_the_notes_sorted_and_are_unknown_for_older_nodes() {
        let old = Claim { unclean: vec![3, Note::Current as u32], ..Claim::default() };
        assert_eq!((old.message_port(), old.rate(0)), (None, None));
        assert_eq!(old.clone().with_figures(None, [].into_iter()).message_port(), None);
        let new = old.with_figures(Some(u16::MAX), [(0, 1), (1, 0), (2, 600), (MAX_SHARDS - 1, 1 << 40)].into_iter());
        assert!(new.unclean.is_sorted() && new.has(Note::Current));
        assert_eq!(new.message_port(), Some(u16::MAX));
        assert_eq!([0, 1, 2, 3, MAX_SHARDS - 1].map(|shard| new.rate(shard)), [1, 0, 600, 0, 1 << 40].map(Some));
    }
}
