//! Groups the keys of a batch by instance.

use crate::ring::lookup::replication::{RingError, SelectedReplicas};

/// The keys of a batch grouped by instance, and each key's quorum.
#[derive(Debug, Default)]
pub(super) struct Groups {
    /// One element per call: the number of the instance to call, and the offset in `places` at which that call's key
    /// indices end.
    ends: Vec<(u32, usize)>,
    places: Vec<usize>,
    /// By key: the number of replicas, and how many may fail.
    pub(super) replicas: Vec<(u16, u16)>,
}

impl Groups {
    /// Groups `keys` by the instances that `choose` selects for them. `instances` is an exclusive upper bound on
    /// instance numbers.
    pub(super) fn of(
        keys: impl ExactSizeIterator<Item = u32>,
        instances: usize,
        choose: impl Fn(u32) -> Result<SelectedReplicas, RingError>,
    ) -> Result<Self, RingError> {
        // Count first, so that each index is written once, in its final position.
        let mut counts = vec![0; instances];
        let mut owners = Vec::with_capacity(keys.len() * 3);
        let mut replicas = Vec::with_capacity(keys.len());
        for key in keys {
            let SelectedReplicas { members, max_errors, .. } = choose(key)?;
            members.iter().for_each(|number| counts[*number as usize] += 1);
            owners.extend_from_slice(&members);
            replicas.push((members.len() as u16, max_errors as u16));
        }
        let mut ends = Vec::new();
        let mut end = 0;
        for (number, count) in (0_u32..).zip(&mut counts) {
            let start = end;
            end += *count;
            if *count > 0 {
                ends.push((number, end));
            }
            // Reuse the counter to hold the next index in `places` to fill for this instance.
            *count = start;
        }
        let mut places = vec![0; end];
        let mut owners = owners.into_iter();
        for (place, (count, _)) in replicas.iter().enumerate() {
            for number in owners.by_ref().take(usize::from(*count)) {
                let next = &mut counts[number as usize];
                places[*next] = place;
                *next += 1;
            }
        }
        Ok(Self { ends, places, replicas })
    }

    /// Iterates over the numbers of the instances to call, in call order. Each instance gets one call.
    pub(super) fn instances(&self) -> impl ExactSizeIterator<Item = u32> {
        self.ends.iter().map(|(number, _)| *number)
    }

    /// Returns the indices of the batch's keys that call number `call` sends, in ascending order.
    pub(super) fn keys(&self, call: usize) -> &[usize] {
        let start = call.checked_sub(1).map_or(0, |before| self.ends[before].1);
        &self.places[start..self.ends[call].1]
    }
}
