//! Waiting for many places in memory at once.
//!
//! A processor waits for several reads at the same time only if few instructions lie between them. So a loop that does
//! nothing but read brings into its caches what slower code would wait for one by one. An instruction for that needs
//! `unsafe`; a read whose result counts as used does not.

/// Makes these reads.
#[inline]
pub(crate) fn prefetch(reads: impl Iterator<Item = usize>) {
    std::hint::black_box(reads.fold(0, usize::wrapping_add));
}
