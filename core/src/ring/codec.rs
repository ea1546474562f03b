//! The bytes of a ring: dskit's `ring.proto`, in one raw snappy block.
//!
//! The bytes come from peers and from stores that others write, so sizes are checked before anything is allocated for
//! them: the declared size of the block against what snappy can make of so many bytes, the number of instances before
//! they are decoded, and each instance by itself. What encodes is canonical: equal rings have equal bytes. Fields that
//! this version does not know are kept and written again ([`UnknownFields`]).

mod instance;

use std::sync::Arc;

use serde_json::json;

use self::instance::Buffers;
use super::desc::{Desc, Instance};
use super::fields::{Field, Payload, UnknownFields, put_bytes, put_varint, size_of_varint};
use super::roll::RingRoll;
use super::rules::RingRules;
use crate::clock::Now;
use crate::kv::admission::{Admitted, Known};
use crate::kv::roll::Roll;
use crate::kv::snappy::{self, Packer};
use crate::kv::{Codec, CodecError, Joined, Value, ValueError};

/// The codec's name on the wire.
pub const RING_CODEC_ID: &str = "ringDesc";

/// Most tokens of one instance.
pub const MAX_TOKENS: usize = 4096;
/// Most instances of one ring, tombstones included.
pub const MAX_INSTANCES: usize = 100_000;
/// Longest id, address or zone, in bytes.
pub const MAX_TEXT: usize = 1024;
/// Most feature versions of one instance.
pub const MAX_VERSIONS: usize = 1024;
/// Most bytes of unknown fields of one instance, and of the ring itself.
pub const MAX_UNKNOWN: usize = 16 << 10;
/// Largest ring before compression, in bytes.
pub const MAX_DECLARED: usize = 32 << 20;
/// Largest instance in bytes: all tokens at five bytes each, and room for the rest.
const MAX_INSTANCE: usize = 64 << 10;

/// Number of the `ingesters` map in `Desc`.
const INGESTERS: u32 = 1;

/// The codec of instance rings, `ringDesc`, with the default [`RingRules`].
#[derive(Clone, Copy, Debug, Default)]
pub struct RingCodec;

impl Codec for RingCodec {
    fn id(&self) -> &str {
        RING_CODEC_ID
    }

    fn encode(&self, value: &Value) -> Result<Vec<u8>, CodecError> {
        encode(desc_of(value)?).map_err(|error| bad(format!("cannot compress: {error}")))
    }

    fn decode(&self, bytes: &[u8]) -> Result<Value, CodecError> {
        decode(bytes, &Desc::default()).map(Value::new)
    }

    fn decode_sharing(&self, bytes: &[u8], stored: &Value) -> Result<Value, CodecError> {
        decode(bytes, stored.downcast_ref().unwrap_or(&Desc::default())).map(Value::new)
    }

    fn empty(&self) -> Option<Value> {
        Some(Value::new(Desc::default()))
    }

    fn join(&self, stored: &Value, update: &Value, now: Now) -> Result<Joined, ValueError> {
        RingRules::default().join(stored, update, now, now.unix_secs())
    }

    fn delta(&self, new: &Value, base: Option<&Value>, now: Now) -> Result<Option<Value>, ValueError> {
        RingRules::default().delta(new, base, now, now.unix_secs())
    }

    fn goes_first(&self) -> bool {
        true
    }

    fn is_all_of(&self, change: &Value, update: &Value) -> bool {
        let rings = change.downcast_ref::<Desc>().zip(update.downcast_ref::<Desc>());
        rings.is_some_and(|(change, update)| {
            change.unknown == update.unknown && change.changes_since(update).next().is_none()
        })
    }

    fn roll(&self, key: &str) -> Option<Box<dyn Roll>> {
        Some(Box::new(RingRoll::new(key)))
    }

    fn admit(&self, incoming: Value, known: Known<'_>, now: Now) -> Admitted {
        RingRules::default().admit(incoming, known, now)
    }

    fn to_json(&self, value: &Value) -> Result<serde_json::Value, CodecError> {
        let instances: serde_json::Map<String, serde_json::Value> = desc_of(value)?
            .instances
            .iter()
            .map(|(id, instance)| {
                let shown = json!({
                    "addr": &*instance.addr,
                    "state": instance.state.to_string(),
                    "zone": &*instance.zone,
                    "timestamp": instance.timestamp,
                    "registered_timestamp": instance.registered_timestamp,
                    "read_only": instance.read_only,
                    "read_only_updated_timestamp": instance.read_only_updated_timestamp,
                    "tokens": &*instance.tokens,
                });
                (id.to_string(), shown)
            })
            .collect();
        Ok(json!({ "instances": instances }))
    }
}

fn bad(reason: impl Into<String>) -> CodecError {
    CodecError::new(RING_CODEC_ID, reason)
}

fn desc_of(value: &Value) -> Result<&Desc, CodecError> {
    value.downcast_ref::<Desc>().ok_or_else(|| bad("the value is not a ring"))
}

/// The protobuf of a ring, packed. Go writes the value of a map entry even when it is empty.
fn encode(desc: &Desc) -> Result<Vec<u8>, snap::Error> {
    let (mut tokens, mut most) = (0, 0);
    for instance in desc.instances.values() {
        tokens += instance.tokens.len();
        most = most.max(instance.tokens.len());
    }
    let mut packer = Packer::new(5 * tokens + 128 * desc.instances.len());
    let mut value = Vec::with_capacity(5 * most + 128);
    for (id, instance) in &desc.instances {
        value.clear();
        instance::write(&mut value, id, instance);
        packer.write(|out| {
            put_varint(out, u64::from(INGESTERS) << 3 | 2);
            put_varint(out, (size_of_bytes(id.len()) + size_of_bytes(value.len())) as u64);
            put_bytes(out, 1, id.as_bytes());
            put_bytes(out, 2, &value);
        })?;
    }
    packer.write(|out| out.extend(desc.unknown.to_bytes()))?;
    packer.finish()
}

/// What [`put_bytes`] appends for so many bytes, with a field number below 16.
const fn size_of_bytes(len: usize) -> usize {
    1 + size_of_varint(len as u64) + len
}

/// Decodes a ring. What it has in common with the `known` one is shared with it.
fn decode(bytes: &[u8], known: &Desc) -> Result<Desc, CodecError> {
    let mut pieces = snappy::Pieces::of(bytes, MAX_DECLARED).map_err(bad)?;
    let mut ring =
        Decoding { known, instances: Vec::new(), unknown: UnknownFields::default(), buffers: Buffers::default() };
    let mut proto = Vec::new();
    while pieces.append_next(&mut proto).map_err(bad)? {
        let read = ring.read(&proto, pieces.is_empty())?;
        proto.drain(..read);
    }
    // The same id twice: the later one counts, as in every protobuf map.
    Ok(Desc { instances: known.instances.replaced_by(ring.instances), unknown: ring.unknown })
}

/// A ring of which a part was read.
struct Decoding<'a> {
    known: &'a Desc,
    instances: Vec<(Arc<str>, Arc<Instance>)>,
    unknown: UnknownFields,
    buffers: Buffers,
}

impl Decoding<'_> {
    /// Reads the fields of a ring, as far as they are there, and returns how many bytes these have. Behind the `last`
    /// bytes no more will come.
    fn read(&mut self, bytes: &[u8], last: bool) -> Result<usize, CodecError> {
        let mut rest = bytes;
        loop {
            let mut behind = rest;
            match Field::next(&mut behind) {
                Ok(Some(field)) => self.take(&field)?,
                Ok(None) => break,
                // It goes on in the bytes that come next.
                Err(_) if !last => break,
                Err(reason) => return Err(bad(reason)),
            }
            rest = behind;
        }
        Ok(bytes.len() - rest.len())
    }

    fn take(&mut self, field: &Field<'_>) -> Result<(), CodecError> {
        let entry = match field {
            Field { tag: INGESTERS, payload: Payload::Bytes(entry) } => *entry,
            Field { tag: INGESTERS, .. } => return Err(bad("the instance map has the wrong wire type")),
            field => return self.unknown.keep(field, MAX_UNKNOWN).map_err(bad),
        };
        if entry.len() > MAX_INSTANCE {
            return Err(bad(format!("an instance has {} bytes, more than {MAX_INSTANCE}", entry.len())));
        }
        if self.instances.len() == MAX_INSTANCES {
            return Err(bad(format!("the ring has more than {MAX_INSTANCES} instances")));
        }
        let (id, value) = entry_of(entry)?;
        let known = self.known.instances.get_entry(id);
        let instance = instance::read(id, value, known.map(|(_, instance)| instance), &mut self.buffers)?;
        self.instances.push((known.map_or_else(|| id.into(), |(id, _)| id.clone()), instance));
        Ok(())
    }
}

/// One entry of the map: the id is field 1, the instance field 2. Other fields cannot be: a map entry has two.
fn entry_of(mut entry: &[u8]) -> Result<(&str, &[u8]), CodecError> {
    let (mut id, mut value): (&[u8], &[u8]) = (&[], &[]);
    while let Some(field) = Field::next(&mut entry).map_err(bad)? {
        match field {
            Field { tag: 1, payload: Payload::Bytes(bytes) } => id = bytes,
            Field { tag: 2, payload: Payload::Bytes(bytes) } => value = bytes,
            Field { tag: 1 | 2, .. } => return Err(bad("an instance map entry has the wrong wire type")),
            _ => {}
        }
    }
    let id = std::str::from_utf8(id).map_err(|_| bad("an instance id is not UTF-8"))?;
    Ok((id, value))
}

#[cfg(test)]
mod tests;
