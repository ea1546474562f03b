//! Wrappers that catch panics in registered codecs, which are application code.

use std::sync::Arc;

use super::{Codec, CodecError, Scope};
use crate::clock::Now;
use crate::kv::admission::{Admitted, Known};
use crate::kv::heartbeat_tracker::HeartbeatTracker;
use crate::kv::panic_guard::{Faults, Label, Panicked, guarded};
use crate::kv::value::{Joined, Value, ValueError};

/// A registered codec and the keys that it covers.
pub(crate) struct Route {
    pub(super) covers: KeyScope,
    /// A whole key or a prefix.
    pub(super) name: String,
    /// Set if the keys hold an application's values.
    pub(in crate::kv) scope: Option<Arc<Scope>>,
    /// The codec's id. Cached at registration, so that codec lookups run no application code.
    pub(in crate::kv) id: String,
    /// Cached at registration.
    pub(in crate::kv) goes_first: bool,
    /// Cached at registration.
    pub(in crate::kv) known_to_others: bool,
    /// Whether the key exists only in gossip.
    pub(super) apart: bool,
    /// The label for recording faults, if the route covers a single key.
    pub(super) label: Option<Arc<Label>>,
    pub(super) faults: Arc<Faults>,
    /// The codec. Always `Some` until `Drop` takes it, to catch a panic in its destructor.
    pub(super) codec: Option<Arc<dyn Codec>>,
}

impl Drop for Route {
    fn drop(&mut self) {
        let codec = self.codec.take();
        let _ = guarded("drop", move || drop(codec));
    }
}

/// The codec for one key. Catches panics in the application's codec and records them under the key.
pub(crate) struct KeyCodec {
    pub(in crate::kv) route: Arc<Route>,
    label: Arc<Label>,
}

impl KeyCodec {
    /// Returns `true` if the key is [registered apart](super::Codecs::register_apart), as a migration's records are.
    pub(crate) fn is_apart(&self) -> bool {
        self.route.apart
    }

    fn run<R>(&self, operation: &'static str, f: impl FnOnce(&dyn Codec) -> R) -> Result<R, Panicked> {
        let Some(codec) = self.route.codec.as_deref() else {
            return Err(Panicked { operation, message: "the codec was already dropped".to_owned() });
        };
        guarded(operation, || f(codec)).inspect_err(|fault| self.label.record(fault))
    }

    /// Like `run`, for codec methods that return a `Result`.
    fn call<R>(
        &self,
        operation: &'static str,
        f: impl FnOnce(&dyn Codec) -> Result<R, CodecError>,
    ) -> Result<R, CodecError> {
        self.run(operation, f).unwrap_or_else(|fault| {
            let codec = self.route.id.clone();
            let reason = fault.to_string();
            Err(CodecError { codec, reason, panicked: Some(fault) })
        })
    }

    fn labelled(&self, value: Value) -> Value {
        value.set_label(&self.label);
        value
    }

    /// Like [`Codec::is_packable`], but returns a panic as an error.
    pub(in crate::kv) fn check_packable(&self, bytes: &[u8]) -> Result<bool, Panicked> {
        self.run("decode", |codec| codec.is_packable(bytes))
    }

    /// Like [`Codec::admit`], but returns a panic as an error, so that it can be distinguished from a refusal.
    pub(in crate::kv) fn try_admit(&self, incoming: Value, known: Known<'_>, now: Now) -> Result<Admitted, Panicked> {
        let admitted = self.run("admit", |codec| codec.admit(incoming, known, now))?;
        admitted.value.set_label(&self.label);
        Ok(admitted)
    }
}

/// Forwards every method, including those with defaults. Otherwise the trait's default would silently bypass the
/// wrapped codec's override.
impl Codec for KeyCodec {
    fn id(&self) -> &str {
        &self.route.id
    }

    fn encode(&self, value: &Value) -> Result<Vec<u8>, CodecError> {
        // Label the value with its key, so that later panics are attributed to that key. Every stored or sent value is
        // encoded here.
        value.set_label(&self.label);
        self.call("encode", |codec| codec.encode(value))
    }

    fn decode(&self, bytes: &[u8]) -> Result<Value, CodecError> {
        self.call("decode", |codec| codec.decode(bytes)).map(|value| self.labelled(value))
    }

    fn decode_sharing(&self, bytes: &[u8], stored: &Value) -> Result<Value, CodecError> {
        self.call("decode", |codec| codec.decode_sharing(bytes, stored)).map(|value| self.labelled(value))
    }

    fn decode_partly(&self, bytes: &[u8], stored: Option<&Value>) -> Result<Value, CodecError> {
        self.call("decode", |codec| codec.decode_partly(bytes, stored)).map(|value| self.labelled(value))
    }

    fn is_packable(&self, bytes: &[u8]) -> bool {
        self.check_packable(bytes).unwrap_or(false)
    }

    fn empty(&self) -> Option<Value> {
        self.run("empty", |codec| codec.empty()).ok().flatten().map(|value| self.labelled(value))
    }

    fn join(&self, stored: &Value, update: &Value, now: Now) -> Result<Joined, ValueError> {
        let joined = self.run("join", |codec| codec.join(stored, update, now))??;
        joined.value.set_label(&self.label);
        joined.change.iter().for_each(|change| change.set_label(&self.label));
        Ok(joined)
    }

    fn delta(&self, new: &Value, base: Option<&Value>, now: Now) -> Result<Option<Value>, ValueError> {
        new.set_label(&self.label);
        let delta = self.run("delta", |codec| codec.delta(new, base, now))??;
        delta.iter().for_each(|delta| delta.set_label(&self.label));
        Ok(delta)
    }

    fn goes_first(&self) -> bool {
        self.route.goes_first
    }

    fn is_known_to_others(&self) -> bool {
        self.route.known_to_others
    }

    fn is_all_of(&self, change: &Value, update: &Value) -> bool {
        self.run("is_all_of", |codec| codec.is_all_of(change, update)).unwrap_or(false)
    }

    fn roll(&self, key: &str) -> Option<Box<dyn HeartbeatTracker>> {
        self.run("roll", |codec| codec.roll(key)).ok().flatten()
    }

    fn admit(&self, incoming: Value, known: Known<'_>, now: Now) -> Admitted {
        let unjudged = incoming.clone();
        self.try_admit(incoming, known, now).unwrap_or_else(|_| {
            // If admission panicked, substitute a value that adds nothing.
            known.value.cloned().or_else(|| self.empty()).unwrap_or(unjudged).into()
        })
    }

    fn to_json(&self, value: &Value) -> Result<serde_json::Value, CodecError> {
        self.call("to_json", |codec| codec.to_json(value))
    }

    fn parse_json(&self, json: serde_json::Value) -> Result<Value, CodecError> {
        self.call("parse_json", |codec| codec.parse_json(json)).map(|value| self.labelled(value))
    }
}

/// The keys that a registration covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum KeyScope {
    /// Exactly this key. Longer keys with the same start are not covered, because they may be copies, backups or other
    /// rings.
    Key,
    /// All keys with this prefix.
    Prefix,
}

impl Route {
    /// Returns the codec for one of the covered keys.
    pub(in crate::kv) fn for_key(self: Arc<Self>, key: &str) -> Arc<KeyCodec> {
        let label = self.label.clone().unwrap_or_else(|| Label::new(key, self.faults.clone()));
        Arc::new(KeyCodec { route: self, label })
    }

    pub(super) fn matches(&self, key: &str) -> bool {
        match self.covers {
            KeyScope::Key => key == self.name,
            KeyScope::Prefix => key.starts_with(self.name.as_str()),
        }
    }
}
