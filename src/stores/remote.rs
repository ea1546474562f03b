//! The store on top of a backend (Consul, etcd, memory or a custom one): conditional writes, and watches that never go
//! back in time.
//!
//! These servers store versioned bytes and cannot merge values. A compare-and-swap therefore reads the value, computes
//! the new one, and writes it only if the version is unchanged.

#[cfg(any(feature = "consul", feature = "etcd"))]
pub(super) mod abandoned;
pub(super) mod custom;
#[cfg(any(feature = "consul", feature = "etcd"))]
pub(super) mod delegate;
pub(super) mod feed;
mod mailbox;
mod polling;
mod reverted;
#[cfg(any(feature = "consul", feature = "etcd"))]
pub(super) mod secret_file;
mod shared_feeds;
pub(super) mod store;
#[cfg(test)]
mod tests;
pub(super) mod view;

use std::sync::Arc;
use std::time::Duration;

use annulus_core::backoff::Backoff;
use rand::RngExt as _;

use super::backend::Versioned;
use super::write_locks::Turn;
use crate::env::Env;
use annulus_core::clock::Now;
use annulus_core::kv::codec::Scope;
use annulus_core::kv::{CasAction, CasFn, Codec, Codecs, Decide, Panicked, StoreError, Value};
use annulus_core::ring::{Desc, Instance};

/// A key and its value as stored on the server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Pair {
    pub(super) key: String,
    pub(super) value: Vec<u8>,
    /// The version of the key's last write. Never 0.
    pub(super) version: u64,
}

impl Pair {
    pub(super) fn new(key: String, Versioned { value, version }: Versioned) -> Self {
        Self { key, value, version }
    }

    fn holds_value(&self) -> bool {
        !is_folder(&self.key, &self.value)
    }
}

/// Returns whether a stored key only marks a folder, as in Consul's web interface. A folder is listed, but reads,
/// writes and watches treat it as absent.
fn is_folder(key: &str, bytes: &[u8]) -> bool {
    key.ends_with('/') && bytes.is_empty()
}

impl From<Pair> for Versioned {
    fn from(Pair { value, version, .. }: Pair) -> Self {
        Self { value, version }
    }
}

/// Returns whether `key` holds a ring or another of Annulus's own records, and not an application's value.
pub(super) fn is_internal(codecs: &Codecs, key: &str) -> bool {
    codecs.for_key(key).is_some() && Scope::of_key(codecs, key).is_none()
}

/// Returns whether another program currently reads the store's rings. Such a program counts a tombstone as an unhealthy
/// instance.
pub(crate) type ForeignReaders = Arc<dyn Fn() -> bool + Send + Sync>;

/// The policy for writing tombstones.
#[derive(Clone, Copy, Debug)]
pub(super) struct Tombstones {
    /// Whether tombstones are written at all.
    pub(super) keep: bool,
    /// How long they are kept. Zero means forever.
    pub(super) lifetime: Duration,
}

impl Tombstones {
    /// Returns the value to write: without expired tombstones, or without any if they are not kept.
    fn stored_form(&self, value: &Value, now: Now) -> Result<Value, Panicked> {
        let before = if !self.keep {
            None
        } else if self.lifetime.is_zero() {
            return Ok(value.clone());
        } else {
            let age = i64::try_from(self.lifetime.as_secs()).unwrap_or(i64::MAX);
            Some(now.unix_secs().saturating_sub(age))
        };
        value.try_without_tombstones(before).map(|(value, _)| value)
    }
}

/// The change that a write operation applies to the current value.
enum StoreEdit {
    Cas(CasFn),
    /// An async callback.
    Decide(Decide),
    Join(Value),
}

/// A value to write, with its encoding and its delta.
struct Prepared {
    value: Value,
    bytes: Vec<u8>,
    delta: Value,
    /// Whether the caller needs the exact resulting version. For a join or a heartbeat, a lower bound is enough.
    needs_version: bool,
}

/// A value to write, and its delta.
struct Write {
    value: Value,
    delta: Value,
    joins: bool,
}

/// How much of a stored value must decode.
#[derive(Clone, Copy)]
enum Decoding {
    /// All of it, because the application reads it.
    Whole,
    /// Undecodable entries are carried along, because the value is only merged, copied or compared.
    Partial,
}

impl StoreEdit {
    /// The application's callbacks run in its own tasks, so they all arrive as `Decide`.
    const fn decoding(&self) -> Decoding {
        match self {
            Self::Decide(_) => Decoding::Whole,
            Self::Cas(_) | Self::Join(_) => Decoding::Partial,
        }
    }

    /// Returns the bytes that replace the stored bytes `found`, or `None` if nothing changes. If the callback is slow,
    /// `turn` is released so that other writers of the key can proceed.
    async fn prepare(
        &mut self,
        env: &Env,
        key: &str,
        codec: &dyn Codec,
        found: Option<(&[u8], Value)>,
        tombstones: &Tombstones,
        turn: &mut Turn,
    ) -> Result<Option<Prepared>, StoreError> {
        let (found, base) = found.unzip();
        let action = match self {
            Self::Join(delta) => CasAction::Join(delta.clone()),
            Self::Cas(f) => f(base.as_ref()),
            Self::Decide(decide) => turn.decide(decide, base.clone()).await,
        };
        let now = env.now();
        let Some(Write { value, delta, joins }) = decided(action, key, base.as_ref(), codec, now)? else {
            return Ok(None);
        };
        let panicked = |source| StoreError::Panicked { key: key.to_owned(), source };
        let value = tombstones.stored_form(&value, now).map_err(panicked)?;
        if base.is_none() && value.is_empty() {
            return Ok(None);
        }
        let bytes = codec.encode(&value).map_err(|error| StoreError::of_encoding(key, &error))?;
        if found == Some(bytes.as_slice()) {
            // The change only added a tombstone for an absent entry, and tombstones are not kept.
            return Ok(None);
        }
        let needs_version = !joins && !base.is_some_and(|base| is_heartbeat(&base, &delta));
        Ok(Some(Prepared { value, bytes, delta, needs_version }))
    }
}

/// Returns whether `base` is a ring, and `delta` changes only the timestamps of its instances.
fn is_heartbeat(base: &Value, delta: &Value) -> bool {
    let (Some(ring), Some(delta)) = (base.downcast_ref::<Desc>(), delta.downcast_ref::<Desc>()) else { return false };
    delta.instances.iter().all(|(id, new)| {
        ring.instances.get(id).is_some_and(|old| *new == Instance { timestamp: new.timestamp, ..old.clone() })
    })
}

/// Applies a callback's `action` to the stored value `base`. Returns the value to write, or `None` if nothing changes.
fn decided(
    action: CasAction,
    key: &str,
    base: Option<&Value>,
    codec: &dyn Codec,
    now: Now,
) -> Result<Option<Write>, StoreError> {
    let of_key = |error| StoreError::of_value(key, error);
    let (delta, joins) = match action {
        CasAction::Keep => return Ok(None),
        CasAction::Join(delta) => (delta, true),
        CasAction::Abort(reason) => return Err(StoreError::Aborted(reason)),
        CasAction::Write(value) => match codec.delta(&value, base, now).map_err(of_key)? {
            // This store has seen every earlier write, so it needs no tombstone for an absent entry.
            Some(delta) if Scope::covers_codec(codec) && delta.removes_only_absent(base, now) => return Ok(None),
            Some(delta) => (delta, false),
            None => return Ok(None),
        },
    };
    let Some(base) = base else {
        // Merge into an empty value, so that the codec filters the first write like any later one.
        let first = match codec.empty() {
            Some(empty) => codec.join(&empty, &delta, now).map_err(of_key)?.change,
            None => (!delta.is_empty()).then_some(delta),
        };
        return Ok(first.map(|delta| Write { value: delta.clone(), delta, joins }));
    };
    let joined = codec.join(base, &delta, now).map_err(of_key)?;
    Ok(joined.change.map(|change| Write { value: joined.value, delta: if joins { change } else { delta }, joins }))
}

/// Waits before the next attempt.
pub(super) async fn pause(env: &Env, backoff: &mut Backoff) {
    tokio::time::sleep(next_delay(env, backoff)).await;
}

/// Returns a random fraction of the next delay ("full jitter"), so that clients do not retry in step.
fn next_delay(env: &Env, backoff: &mut Backoff) -> Duration {
    backoff.next_delay().mul_f64(env.rng().random_range(0.0..=1.0))
}

/// Returns the size in bytes that the value would have if written now.
fn stored_size(codecs: &Codecs, key: &str, value: &Value, tombstones: &Tombstones, now: Now) -> Option<usize> {
    let stored = tombstones.stored_form(value, now).ok()?;
    codecs.for_key(key)?.encode(&stored).ok().map(|bytes| bytes.len())
}

fn codec_for(codecs: &Codecs, key: &str) -> Result<Arc<dyn Codec>, StoreError> {
    codecs.for_key(key).ok_or_else(|| StoreError::NoCodec { key: key.to_owned() })
}
