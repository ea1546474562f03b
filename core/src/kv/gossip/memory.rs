//! Stops the store's growth through local writes before the process runs out of memory.
//!
//! A value needs between two and 26 times its encoded size in memory, so the process's real use decides. Once that
//! nears the limit, the store's current size becomes a ceiling. Room below the ceiling can be used again, even if
//! the allocator keeps freed memory. Loading, catching up and merging ignore the ceiling, so no stored value is lost.

use super::GossipStore;

/// The growth of the store after which the memory is measured again, in bytes.
const STEP: usize = 64 << 10;

/// The store may always take the limit divided by this, so that an application's own memory cannot block small values.
const GUARANTEED_DIVISOR: usize = 256;

/// The memory of the process under one limit, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Memory {
    /// The amount that counts towards the limit.
    pub used: usize,
    /// The amount at which the process is killed, or fails to allocate.
    pub limit: usize,
}

impl Memory {
    /// The last quarter is left for requests in progress, and for peers' writes.
    const fn is_scarce(self) -> bool {
        self.used > self.limit / 4 * 3
    }
}

/// The state of the rule in the [module](self).
#[derive(Debug, Default)]
pub(super) struct MemoryGuard {
    /// The store's size at the last measurement, or its smallest since.
    measured_at: usize,
    pub(super) ceiling: Option<Ceiling>,
}

/// The size beyond which local writes do not grow the store.
#[derive(Clone, Copy, Debug)]
pub(super) struct Ceiling {
    pub(super) bytes: usize,
    memory: Memory,
}

impl Ceiling {
    pub(super) fn reason(self) -> String {
        format!(
            "the process uses {} of its {} MiB of memory, so this node's values may not grow. Delete unused keys, or \
             give all nodes more memory",
            self.memory.used >> 20,
            self.memory.limit >> 20
        )
    }
}

impl GossipStore {
    /// Updates the ceiling before a local write. `measure` returns the process's memory under each of its limits, and
    /// is called only when that is due. Returns the reason for refusals if the store has reached the ceiling.
    pub fn check_memory(&mut self, measure: impl FnOnce() -> Vec<Memory>) -> Option<String> {
        if self.config.ignores_memory_limit {
            return None;
        }
        let bytes = self.contents.occupied_bytes();
        let guard = &mut self.memory;
        guard.measured_at = guard.measured_at.min(bytes);
        let is_full = |ceiling: &Ceiling| bytes + STEP > ceiling.bytes;
        if bytes - guard.measured_at < STEP && !guard.ceiling.as_ref().is_some_and(is_full) {
            return None;
        }

        guard.measured_at = bytes;
        let earlier = guard.ceiling.map(|ceiling| ceiling.bytes);
        let scarce = measure().into_iter().find(|memory| memory.is_scarce());
        guard.ceiling = scarce.map(|memory| {
            let guaranteed = memory.limit / GUARANTEED_DIVISOR;
            Ceiling { bytes: earlier.unwrap_or(bytes).max(guaranteed), memory }
        });
        guard.ceiling.filter(is_full).map(Ceiling::reason)
    }
}
