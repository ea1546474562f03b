//! Memory prefetching without `unsafe`.
//!
//! A CPU overlaps cache misses only if few instructions separate the reads. A loop that does nothing but read therefore
//! loads data in parallel that slower code would wait for serially. A prefetch instruction would need `unsafe`, but a
//! read whose result counts as used does not.

/// Performs the reads and keeps the compiler from optimising them away.
#[inline]
pub(crate) fn prefetch(reads: impl Iterator<Item = usize>) {
    std::hint::black_box(reads.fold(0, usize::wrapping_add));
}
