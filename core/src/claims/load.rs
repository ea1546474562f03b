//! The encoding of a shard's load in claims and plans.

const MANTISSA_BITS: u32 = 10;

/// Loads are cut off at this many bits, so that their sums and products cannot overflow.
const VALUE_BITS: u32 = 48;

/// A load per minute, to within 0.2 %, as a shift followed by a mantissa. This is a wire format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Load(pub(crate) u16);

impl Load {
    pub(crate) fn new(per_minute: u64) -> Self {
        let value = per_minute.min((1 << VALUE_BITS) - 1);
        let shift = (u64::BITS - value.leading_zeros()).saturating_sub(MANTISSA_BITS);
        Self((shift << MANTISSA_BITS) as u16 | (value >> shift) as u16)
    }

    pub(crate) fn per_minute(self) -> u64 {
        let shift = u32::from(self.0 >> MANTISSA_BITS).min(VALUE_BITS - MANTISSA_BITS);
        u64::from(self.0 % (1 << MANTISSA_BITS)) << shift
    }
}
