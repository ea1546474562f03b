//! Limits on the cost of decoding one packet or stream.
//!
//! All layers, compound parts and push/pull members share one [`Budget`], so that combining layers cannot multiply
//! their individual limits. Bytes are charged when a decoder *allocates* them, for example for a copied name or
//! decompressed data. Slices of the input are free. An item is charged for each msgpack value and each compound part.
//!
//! Layers do not nest, so depth needs only the fixed limit [`MAX_DEPTH`]. Timeouts are left to the transport, because
//! this module has no clock.

use super::error::WireError;

/// Maximum nesting depth of msgpack containers. The protocol needs two levels.
pub(super) const MAX_DEPTH: usize = 8;

/// Default allocation limit for one datagram.
pub(super) const PACKET_BYTES: usize = 512 << 10;
/// Maximum items decoded per packet. For comparison, 255 parts of the largest message contain about 4,000 values.
const PACKET_ITEMS: usize = 1 << 14;
const STREAM_BYTES: usize = 64 << 20;
/// Maximum items decoded per stream. 65,536 members are about a million values. The decoder visits each value twice: to
/// find its end, then to read it.
const STREAM_ITEMS: usize = 1 << 22;

/// The remaining decoding allowance.
#[derive(Debug)]
pub(crate) struct Budget {
    bytes: usize,
    items: usize,
    /// The offset at which the msgpack reader failed, for diagnostics.
    pub(super) stopped_at: usize,
}

impl Budget {
    /// Creates the budget for one datagram.
    #[cfg(test)]
    pub(super) fn packet() -> Self {
        Self::packet_of(PACKET_BYTES)
    }

    /// Creates the budget for one packet that may allocate up to `bytes` bytes.
    pub(super) fn packet_of(bytes: usize) -> Self {
        Self { bytes, items: PACKET_ITEMS, stopped_at: 0 }
    }

    /// Creates the budget for one direction of a stream.
    pub(super) fn stream() -> Self {
        Self { bytes: STREAM_BYTES, items: STREAM_ITEMS, stopped_at: 0 }
    }

    /// Charges `len` bytes that are about to be allocated.
    pub(super) fn bytes(&mut self, len: usize) -> Result<(), WireError> {
        self.bytes = self.bytes.checked_sub(len).ok_or(WireError::OverBudget { what: "bytes" })?;
        Ok(())
    }

    /// Returns how many bytes may still be allocated.
    pub(super) fn bytes_left(&self) -> usize {
        self.bytes
    }

    /// Records the offset of an error and returns the error.
    pub(super) fn stopped<E>(&mut self, at: usize, error: E) -> E {
        self.stopped_at = at;
        error
    }

    /// Charges one value.
    pub(super) fn item(&mut self) -> Result<(), WireError> {
        self.items = self.items.checked_sub(1).ok_or(WireError::OverBudget { what: "items" })?;
        Ok(())
    }
}
