//! The shares of the key space for which lookups fail, or would fail after one more failure.

use super::Snapshot;
use crate::ring::lookup::operation::Operation;
use crate::ring::lookup::ring_instance::RingInstance;

/// The size of the key space.
const KEYS: u64 = 1 << u32::BITS;

/// The shares of a ring's key space, from 0 to 1, that lack a quorum. See [`Snapshot::availability`].
#[derive(Clone, Copy, Debug, PartialEq)]
#[non_exhaustive]
pub struct Availability {
    /// The share for which [`Snapshot::get`] fails with [`Operation::Write`].
    pub unwritable: f64,
    /// The share for which [`Snapshot::get`] fails with [`Operation::Read`].
    pub unreadable: f64,
    /// The largest share that the failure of one more instance would add to `unwritable`. Instances with the same
    /// address fail together.
    pub at_risk: f64,
}

impl Snapshot {
    /// Returns the exact shares of the key space that cannot be written or read, and the effect of one more failure.
    ///
    /// The shares describe [`Snapshot::get`]. That lookup includes read-only instances, whereas a tenant's shard does
    /// not. The first call visits every token. The result is cached until health or topology changes.
    #[doc(hidden)]
    #[must_use]
    pub fn availability(&self) -> Availability {
        *self.health.availability.get_or_init(|| self.compute_availability())
    }

    /// Returns the groups of instances that serve writes at the same address.
    pub(crate) fn shared_addresses(&self) -> Vec<Vec<&RingInstance>> {
        let serving = self.address_groups().iter().map(|group| {
            let numbers = group.iter().filter(|number| self.health.serves(**number, Operation::Write));
            numbers.map(|number| self.at(*number)).collect::<Vec<_>>()
        });
        serving.filter(|group| group.len() > 1).collect()
    }

    fn address_groups(&self) -> &[Vec<u32>] {
        self.layout.shared_addresses.get_or_init(|| self.layout.table.shared_addresses())
    }

    fn compute_availability(&self) -> Availability {
        let topology = &self.layout.topology;
        if topology.tokens() == 0 {
            return Availability { unwritable: 1.0, unreadable: 1.0, at_risk: 0.0 };
        }
        // Fast path: if every instance serves writes and none extends a replica set, all keys have the same number of
        // spare replicas.
        let spare = |op| self.layout.spare.filter(|_| self.health.is_stable(op));
        let groups = self.address_groups();
        if groups.is_empty() && spare(Operation::Write).is_some_and(|spare| spare > 0) {
            return Availability { unwritable: 0.0, unreadable: 0.0, at_risk: 0.0 };
        }
        // Maps each instance to the first instance with its address.
        let mut servers: Vec<usize> = (0..self.numbers()).collect();
        for group in groups {
            group.iter().for_each(|number| servers[*number as usize] = group[0] as usize);
        }
        let mut replicas: Vec<usize> = Vec::new();
        let ranges = topology.key_ranges();
        let mut unwritable = 0_u64;
        let mut unreadable = 0_u64;
        let mut at_risk = vec![0_u64; self.numbers()];
        let serves = |op: Operation| move |number: u32| self.health.serves(number, op);
        topology.sweep(&ranges, Operation::Write, serves(Operation::Write), |width, set| {
            match set.serving().checked_sub(self.quorum_of(set.size(), set.serving())) {
                None => unwritable += width,
                Some(spare) if !groups.is_empty() => {
                    replicas.clear();
                    replicas.extend(set.serving_slots().map(|number| servers[number as usize]));
                    replicas.sort_unstable();
                    let critical = replicas.chunk_by(|a, b| a == b).filter(|server| server.len() > spare);
                    critical.for_each(|server| at_risk[server[0]] += width);
                }
                Some(0) => set.serving_slots().for_each(|number| at_risk[number as usize] += width),
                Some(_) => {}
            }
        });
        if spare(Operation::Read).is_none() {
            topology.sweep(&ranges, Operation::Read, serves(Operation::Read), |width, set| {
                if set.serving() < self.quorum_of(set.size(), set.serving()) {
                    unreadable += width;
                }
            });
        }
        let share = |keys: u64| keys as f64 / KEYS as f64;
        let at_risk = share(at_risk.into_iter().max().unwrap_or(0));
        Availability { unwritable: share(unwritable), unreadable: share(unreadable), at_risk }
    }
}
