//! A codec for partition rings that uses the other nodes' time if the local clock is wrong.

use super::codec::PartitionRingCodec;
use crate::clock::Now;
use crate::kv::admission::{Admitted, Known};
use crate::kv::{Codec, CodecError, Joined, Value, ValueError};
use crate::ring::ClockOffset;

/// A [`PartitionRingCodec`] that checks timestamps and dates removals by the corrected time.
#[derive(Clone, Debug)]
pub struct CorrectedPartitionCodec {
    /// The codec that does the work.
    pub codec: PartitionRingCodec,
    /// The local clock's error.
    pub clock: ClockOffset,
}

impl Codec for CorrectedPartitionCodec {
    fn id(&self) -> &str {
        self.codec.id()
    }

    fn encode(&self, value: &Value) -> Result<Vec<u8>, CodecError> {
        self.codec.encode(value)
    }

    fn decode(&self, bytes: &[u8]) -> Result<Value, CodecError> {
        self.codec.decode(bytes)
    }

    fn empty(&self) -> Option<Value> {
        self.codec.empty()
    }

    fn goes_first(&self) -> bool {
        self.codec.goes_first()
    }

    fn to_json(&self, value: &Value) -> Result<serde_json::Value, CodecError> {
        self.codec.to_json(value)
    }

    fn join(&self, stored: &Value, update: &Value, now: Now) -> Result<Joined, ValueError> {
        self.codec.join(stored, update, self.clock.corrected(now))
    }

    fn delta(&self, new: &Value, base: Option<&Value>, now: Now) -> Result<Option<Value>, ValueError> {
        self.codec.delta(new, base, self.clock.corrected(now))
    }

    fn admit(&self, incoming: Value, known: Known<'_>, now: Now) -> Admitted {
        self.codec.admit(incoming, known, self.clock.corrected(now))
    }
}
