//! Finds the entries in which two copies of a map differ.
//!
//! Where a node would send a whole map, it sends an *outline*: a [sketch](super::sketch) of the digests of the map's
//! entries and tombstones. The peer subtracts its own sketch, sends the entries that only it has, and requests the
//! others. If the outline is too small for the differences, it requests a larger one. Comparisons, transfers and
//! confirmations on disks all use these steps.
//!
//! - Entries travel in an ordinary pair, with the key's liveness, horizon and keyless tombstones. A repair sends that
//!   pair even without entries, because the difference may be in those fields.
//! - A requested entry that has changed since the outline is sent in its current version.
//! - The whole key is sent if the two copies differ in liveness, because a merge may then discard one of them. So it is
//!   if a sufficient outline would save little.

pub(crate) mod index;
pub(crate) mod message;

use std::time::Instant;

use bytes::BytesMut;

use self::index::{Index, Indexes};
use self::message::{Outline, Wanted};
use crate::kv::codec::Codec as _;
use crate::kv::gossip::GossipStore;
use crate::kv::gossip::spread::Sender;
use crate::kv::gossip::state::liveness::Liveness;
use crate::kv::gossip::state::slot::Slot;
use crate::kv::gossip::state::stored::Stored;
use crate::kv::pair::ExtendedPair;
use crate::kv::types::digest_map::digest_of;
use crate::wire::compact::{SYMBOL_LEN, get_symbols, put_symbols};

/// The size from which a map is outlined, in bytes.
const MIN_MAP_BYTES: usize = 2 << 10;

/// Number of symbols in a first outline, which resolves about twenty differences.
pub(crate) const FIRST_OUTLINE: u32 = 32;

/// Maximum number of symbols in an outline, which then resolves about 11,000 differences. It fits in the header of a
/// transfer.
pub(crate) const MAX_OUTLINE: u32 = 16_384;

/// An outline that was too small is followed by one of this many times its size.
const GROWTH: u32 = 4;

/// The result of comparing a peer's outline with the local copy.
pub(crate) struct Differences {
    /// The part that the peer lacks, or `None` until a larger outline has arrived.
    pub(crate) for_peer: Option<Wanted>,
    /// The response to the outline.
    pub(crate) wanted: Wanted,
}

/// Builds and compares outlines. It changes no key, and sends nothing.
#[derive(Clone, Copy)]
pub(crate) struct Outliner<'a> {
    sender: Sender<'a>,
    indexes: &'a Indexes,
}

impl GossipStore {
    pub(crate) fn outliner(&self) -> Outliner<'_> {
        Outliner::new(self.sender(), &self.indexes)
    }
}

impl<'a> Outliner<'a> {
    pub(super) const fn new(sender: Sender<'a>, indexes: &'a Indexes) -> Self {
        Self { sender, indexes }
    }

    /// Returns the size of a key if it holds a map that is worth outlining. Decodes nothing.
    pub(crate) fn map_size(&self, key: &str) -> Option<usize> {
        self.map_slot(key).map(|slot| slot.whole_size())
    }

    fn map_slot(&self, key: &str) -> Option<Slot> {
        let slot = self.sender.contents.slot(key)?;
        let is_large = !slot.liveness().deleted && slot.whole_size() >= MIN_MAP_BYTES;
        (is_large && slot.open().is_none_or(|stored| stored.value.has_parts())).then_some(slot)
    }

    /// Returns a key that is worth outlining. A packed key gets a temporary value, so that it stays encoded.
    fn map(&self, key: &str) -> Option<Stored> {
        let slot = self.map_slot(key)?;
        let mut stored = slot.to_stored();
        if let Some(bytes) = slot.packed_without_removals() {
            stored.value = stored.codec.decode(&bytes).ok()?;
        }
        Some(stored)
    }

    /// Returns the outline of a key, or `None` if the key must be sent whole.
    pub(crate) fn outline(&self, now: Instant, key: &str, symbols: u32) -> Option<Outline> {
        let stored = self.map(key)?;
        let count = symbols.clamp(FIRST_OUTLINE, MAX_OUTLINE) as usize;
        let symbols = self.indexes.with(now, key, &stored, |index| {
            let mut bytes = BytesMut::new();
            put_symbols(&mut bytes, index.sketch(count).symbols().get(..count)?);
            Some(bytes.freeze())
        })?;
        let codec = stored.codec.id().to_owned();
        Some(Outline { key: key.to_owned(), codec, creation: creation(stored.liveness), symbols })
    }

    /// Compares a peer's outline with the local copy of its key.
    pub(crate) fn compare(&self, now: Instant, outline: &Outline) -> Differences {
        let whole = || Wanted::whole(&outline.key);
        self.compare_entries(now, outline).unwrap_or_else(|| Differences { for_peer: Some(whole()), wanted: whole() })
    }

    fn compare_entries(&self, now: Instant, outline: &Outline) -> Option<Differences> {
        let key = &outline.key;
        let symbols = get_symbols(&mut outline.symbols.clone()).ok()?;
        let count = u32::try_from(symbols.len()).ok().filter(|count| (FIRST_OUTLINE..=MAX_OUTLINE).contains(count))?;
        let is_same_key =
            |stored: &Stored| stored.codec.id() == outline.codec && creation(stored.liveness) == outline.creation;
        let stored = self.map(key).filter(is_same_key)?;

        let entries = |digests| Wanted { creation: Some(outline.creation), digests, ..Wanted::whole(key) };
        let compare = |index: &mut Index| match index.sketch(symbols.len()).differences(&symbols) {
            Some((local, remote)) => Some(Differences { for_peer: Some(entries(local)), wanted: entries(remote) }),
            None => {
                let larger = (count * GROWTH).min(MAX_OUTLINE);
                let saves_bytes = larger as usize * SYMBOL_LEN < (stored.size_bound + stored.retained.bytes()) / 2;
                let wanted = Wanted { symbols: Some(larger), ..Wanted::whole(key) };
                (larger > count && saves_bytes).then_some(Differences { for_peer: None, wanted })
            }
        };
        self.indexes.with(now, key, &stored, compare)
    }

    /// Returns a pair with the wanted entries, or `None` if the key must be sent whole.
    pub(crate) fn part(&self, now: Instant, wanted: &Wanted) -> Option<ExtendedPair> {
        let key = &wanted.key;
        let compared = wanted.creation?;
        let stored = self.map(key).filter(|stored| creation(stored.liveness) == compared)?;
        let paths = self.indexes.with(now, key, &stored, |index| index.paths(&wanted.digests))?;
        self.sender.partial_pair(key, &stored, &paths)
    }

    /// Returns a pair with the wanted entries, or else with the whole key.
    pub(crate) fn pair(&self, now: Instant, wanted: &Wanted) -> Option<ExtendedPair> {
        self.part(now, wanted).or_else(|| self.sender.shared_pair(&wanted.key))
    }
}

/// Returns a hash of the liveness of a live key.
fn creation(liveness: Liveness) -> u64 {
    let times = [liveness.millis, liveness.cutoff, liveness.delete_micros, liveness.since_micros];
    digest_of([times.map(i64::to_le_bytes).as_flattened()]) as u64
}
