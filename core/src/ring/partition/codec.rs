//! The partition ring's wire format: dskit's `partition_ring_desc.proto` in one raw snappy block.
//!
//! As with instance rings, sizes are checked before allocating, the encoding is canonical, and unknown fields are
//! preserved.

use std::sync::Arc;

use serde_json::json;

use super::admission::admit;
use super::desc::{OwnerState, Partition, PartitionOwner, PartitionRingDesc, PartitionState};
use super::future_timestamps::yielding_to;
use super::merge::merge_partitions_dskit;
use crate::clock::Now;
use crate::kv::admission::{Admitted, Known};
use crate::kv::{Codec, CodecError, Joined, Mergeable, TypeMismatch, Value, ValueError, snappy};
use crate::ring::MergeStrategy;
use crate::ring::codec::{MAX_DECLARED, MAX_TEXT, MAX_TOKENS, MAX_UNKNOWN};
use crate::ring::merge::future_timestamps;
use crate::ring::protobuf::{Field, Payload, UnknownFields, put_bytes, put_varint, take_varint};

/// The codec's id on the wire.
pub const PARTITION_RING_CODEC_ID: &str = "partitionRingDesc";

/// Maximum number of partitions, and of owners, per ring, including tombstones.
const MAX_ENTRIES: usize = 100_000;

/// The codec for partition rings, with the id `partitionRingDesc`.
///
/// With either merge strategy, a write that is over 30 minutes in the future loses against any write that is not.
#[derive(Clone, Copy, Debug, Default)]
pub struct PartitionRingCodec {
    /// How updates are merged.
    pub merge: MergeStrategy,
}

impl Codec for PartitionRingCodec {
    fn id(&self) -> &str {
        PARTITION_RING_CODEC_ID
    }

    fn encode(&self, value: &Value) -> Result<Vec<u8>, CodecError> {
        let proto = encode(ring_of(value)?);
        snap::raw::Encoder::new().compress_vec(&proto).map_err(|error| codec_error(format!("cannot compress: {error}")))
    }

    fn decode(&self, bytes: &[u8]) -> Result<Value, CodecError> {
        let proto = snappy::unpack(bytes, MAX_DECLARED).map_err(codec_error)?;
        decode(&proto).map(Value::new)
    }

    fn empty(&self) -> Option<Value> {
        Some(Value::new(PartitionRingDesc::default()))
    }

    fn join(&self, stored: &Value, update: &Value, now: Now) -> Result<Joined, ValueError> {
        let known = stored.downcast_ref::<PartitionRingDesc>().ok_or(TypeMismatch)?;
        let update = update.downcast_ref::<PartitionRingDesc>().ok_or(TypeMismatch)?;
        let clock = now.unix_secs();
        let mut joined = yielding_to(known, update, clock);
        let update = yielding_to(update, known, clock);
        let change = match self.merge {
            MergeStrategy::Lattice => joined.join(&update, now),
            MergeStrategy::Dskit => merge_partitions_dskit(&mut joined, &update, false, clock),
        };
        Ok(match change {
            Some(change) => Joined { value: Value::new(joined), change: Some(Value::new(change)) },
            None => Joined { value: stored.clone(), change: None },
        })
    }

    fn delta(&self, new: &Value, base: Option<&Value>, now: Now) -> Result<Option<Value>, ValueError> {
        future_timestamps::delta(new, base, now)
    }

    fn admit(&self, incoming: Value, known: Known<'_>, now: Now) -> Admitted {
        admit(incoming, known, now.unix_secs())
    }

    fn goes_first(&self) -> bool {
        true
    }

    fn to_json(&self, value: &Value) -> Result<serde_json::Value, CodecError> {
        let ring = ring_of(value)?;
        let partition = |(number, one): (&i32, &Partition)| {
            let shown = json!({
                "state": one.state.to_string(),
                "state_timestamp": one.state_timestamp,
                "state_change_locked": one.state_change_locked,
                "state_change_locked_timestamp": one.state_change_locked_timestamp,
                "tokens": &*one.tokens,
            });
            (number.to_string(), shown)
        };
        let owner = |(id, one): (&Arc<str>, &PartitionOwner)| {
            let shown = json!({
                "partition": one.partition,
                "deleted": one.is_deleted(),
                "updated_timestamp": one.updated_timestamp,
            });
            (id.to_string(), shown)
        };
        let partitions: serde_json::Map<_, _> = ring.partitions.iter().map(partition).collect();
        let owners: serde_json::Map<_, _> = ring.owners.iter().map(owner).collect();
        Ok(json!({ "partitions": partitions, "owners": owners }))
    }
}

fn codec_error(reason: impl Into<String>) -> CodecError {
    CodecError::new(PARTITION_RING_CODEC_ID, reason)
}

fn ring_of(value: &Value) -> Result<&PartitionRingDesc, CodecError> {
    value.downcast_ref().ok_or_else(|| codec_error("the value is not a partition ring"))
}

/// Appends a map entry with a key and a message, the layout of both maps.
fn put_entry(out: &mut Vec<u8>, tag: u32, key: impl FnOnce(&mut Vec<u8>), message: &[u8]) {
    let mut entry = Vec::with_capacity(message.len() + 32);
    key(&mut entry);
    put_bytes(&mut entry, 2, message);
    put_bytes(out, tag, &entry);
}

/// Appends a varint field unless it is zero.
fn put_number(out: &mut Vec<u8>, tag: u32, number: i64) {
    if number != 0 {
        put_varint(out, u64::from(tag) << 3);
        put_varint(out, number as u64);
    }
}

fn encode(ring: &PartitionRingDesc) -> Vec<u8> {
    let mut out = Vec::new();
    let mut message = Vec::new();
    for (number, partition) in &ring.partitions {
        message.clear();
        if !partition.tokens.is_empty() {
            let mut tokens = Vec::with_capacity(5 * partition.tokens.len());
            partition.tokens.iter().for_each(|token| put_varint(&mut tokens, u64::from(*token)));
            put_bytes(&mut message, 1, &tokens);
        }
        put_number(&mut message, 2, partition.state.number().into());
        put_number(&mut message, 3, partition.state_timestamp);
        put_number(&mut message, 4, (*number).into());
        put_number(&mut message, 5, partition.state_change_locked.into());
        put_number(&mut message, 6, partition.state_change_locked_timestamp);
        message.extend(partition.unknown.to_bytes());
        // Go writes the key of a map entry even when it is zero.
        let key = |entry: &mut Vec<u8>| {
            entry.push(1 << 3);
            put_varint(entry, i64::from(*number) as u64);
        };
        put_entry(&mut out, 1, key, &message);
    }
    for (id, owner) in &ring.owners {
        message.clear();
        put_number(&mut message, 1, owner.partition.into());
        put_number(&mut message, 2, owner.state.number().into());
        put_number(&mut message, 3, owner.updated_timestamp);
        message.extend(owner.unknown.to_bytes());
        put_entry(&mut out, 2, |entry| put_bytes(entry, 1, id.as_bytes()), &message);
    }
    out.extend(ring.unknown.to_bytes());
    out
}

fn decode(mut bytes: &[u8]) -> Result<PartitionRingDesc, CodecError> {
    let mut partitions = Vec::new();
    let mut owners = Vec::new();
    let mut unknown = UnknownFields::default();
    while let Some(field) = Field::next(&mut bytes).map_err(codec_error)? {
        match field {
            Field { tag: 1, payload: Payload::Bytes(entry) } => partitions.push(partition(entry)?),
            Field { tag: 2, payload: Payload::Bytes(entry) } => owners.push(owner(entry)?),
            Field { tag: 1 | 2, .. } => {
                return Err(codec_error("the partition or owner map has the wrong wire type (protobuf)"));
            }
            field => unknown.keep(&field, MAX_UNKNOWN).map_err(codec_error)?,
        }
        if partitions.len().max(owners.len()) > MAX_ENTRIES {
            return Err(codec_error(format!("the ring has more than {MAX_ENTRIES} partitions or owners")));
        }
    }
    Ok(PartitionRingDesc {
        partitions: partitions.into_iter().collect(),
        owners: owners.into_iter().collect(),
        unknown,
    })
}

fn partition(mut entry: &[u8]) -> Result<(i32, Partition), CodecError> {
    let mut number: i32 = 0;
    let mut id = None;
    let mut message: &[u8] = &[];
    while let Some(field) = Field::next(&mut entry).map_err(codec_error)? {
        match field {
            Field { tag: 1, payload: Payload::Varint(key) } => number = key as i32,
            Field { tag: 2, payload: Payload::Bytes(value) } => message = value,
            Field { tag: 1 | 2, .. } => {
                return Err(codec_error("a partition map entry has the wrong wire type (protobuf)"));
            }
            _ => {}
        }
    }
    if number < 0 {
        return Err(codec_error(format!("partition number {number} is negative")));
    }
    let mut partition = Partition { state: PartitionState::Unknown(0), ..Partition::default() };
    let mut tokens = Vec::new();
    while let Some(field) = Field::next(&mut message).map_err(codec_error)? {
        match (field.tag, &field.payload) {
            (1, Payload::Bytes(packed)) => {
                let mut packed = *packed;
                // Stop one token past the limit, which is enough to trigger the error.
                while !packed.is_empty() && tokens.len() <= MAX_TOKENS {
                    tokens.push(take_varint(&mut packed).map_err(codec_error)? as u32);
                }
            }
            (1, Payload::Varint(token)) => tokens.push(*token as u32),
            (2, Payload::Varint(state)) => partition.state = PartitionState::from_number(*state as i32),
            (3, Payload::Varint(date)) => partition.state_timestamp = *date as i64,
            (4, Payload::Varint(copy)) => id = Some(*copy as i32),
            (5, Payload::Varint(locked)) => partition.state_change_locked = *locked != 0,
            (6, Payload::Varint(date)) => partition.state_change_locked_timestamp = *date as i64,
            (1..=6, _) => {
                return Err(codec_error(format!(
                    "field {} of a partition has the wrong wire type (protobuf)",
                    field.tag
                )));
            }
            _ => partition.unknown.keep(&field, MAX_UNKNOWN).map_err(codec_error)?,
        }
        if tokens.len() > MAX_TOKENS {
            return Err(codec_error(format!("a partition has more than {MAX_TOKENS} tokens")));
        }
    }
    if let Some(id) = id.filter(|id| *id != number) {
        return Err(codec_error(format!("partition {number} has a different number inside its ring entry: {id}")));
    }
    // dskit also sorts the tokens when it reads a ring.
    tokens.sort_unstable();
    tokens.dedup();
    partition.tokens = tokens.into();
    Ok((number, partition))
}

fn owner(mut entry: &[u8]) -> Result<(Arc<str>, PartitionOwner), CodecError> {
    let mut id: &[u8] = &[];
    let mut message: &[u8] = &[];
    while let Some(field) = Field::next(&mut entry).map_err(codec_error)? {
        match field {
            Field { tag: 1, payload: Payload::Bytes(key) } => id = key,
            Field { tag: 2, payload: Payload::Bytes(value) } => message = value,
            Field { tag: 1 | 2, .. } => {
                return Err(codec_error("an owner map entry has the wrong wire type (protobuf)"));
            }
            _ => {}
        }
    }
    let id = std::str::from_utf8(id).map_err(|_| codec_error("an owner id is not UTF-8"))?;
    if id.is_empty() || id.len() > MAX_TEXT {
        return Err(codec_error(format!("an owner id has {} bytes, but must have 1 to {MAX_TEXT}", id.len())));
    }
    let mut owner = PartitionOwner { state: OwnerState::Unknown(0), ..PartitionOwner::default() };
    while let Some(field) = Field::next(&mut message).map_err(codec_error)? {
        match (field.tag, &field.payload) {
            (1, Payload::Varint(partition)) => owner.partition = *partition as i32,
            (2, Payload::Varint(state)) => owner.state = OwnerState::from_number(*state as i32),
            (3, Payload::Varint(date)) => owner.updated_timestamp = *date as i64,
            (1..=3, _) => {
                return Err(codec_error(format!("field {} of an owner has the wrong wire type (protobuf)", field.tag)));
            }
            _ => owner.unknown.keep(&field, MAX_UNKNOWN).map_err(codec_error)?,
        }
    }
    Ok((id.into(), owner))
}
