//! Codecs, which convert values to and from bytes, and the registry that maps keys to codecs.

mod guarded;
mod scope;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::RwLock;

use self::guarded::KeyScope;
pub(super) use self::guarded::{KeyCodec, Route};
pub use self::scope::{BEACONS_CODEC, Scope};
use super::admission::{Admitted, Known};
use super::heartbeat_tracker::HeartbeatTracker;
use super::panic_guard::{Faults, Label, Panicked, guarded};
use super::value::{Joined, Value, ValueError};
use crate::clock::Now;
use crate::cold::ColdSort as _;

/// Encodes and decodes one type of value.
///
/// The id is sent with every gossiped value, so it is part of the protocol. Rings use `ringDesc`.
///
/// A node survives a panic in a codec. It skips the value being handled, reports the key as a problem, and drops
/// incoming updates for that key for a while. This protection does not apply to binaries built with `panic = "abort"`.
pub trait Codec: Send + Sync + 'static {
    /// Returns the codec's id on the wire. Called once, at registration.
    fn id(&self) -> &str;

    /// Encodes a value. Stores decode the result before they accept a write, and refuse the write if that fails.
    ///
    /// # Errors
    /// Returns [`CodecError`] if the value has the wrong type.
    fn encode(&self, value: &Value) -> Result<Vec<u8>, CodecError>;

    /// Decodes untrusted bytes. Implementations must not panic, and must keep allocations proportional to the input.
    ///
    /// # Errors
    /// Returns [`CodecError`] if the bytes are not a valid value or exceed the codec's limits.
    fn decode(&self, bytes: &[u8]) -> Result<Value, CodecError>;

    /// Decodes a value that will be joined into `stored`. The result must equal that of [`Codec::decode`], but may
    /// share data with `stored` to save memory and comparisons. The default calls [`Codec::decode`].
    ///
    /// # Errors
    /// As [`Codec::decode`].
    #[doc(hidden)]
    fn decode_sharing(&self, bytes: &[u8], stored: &Value) -> Result<Value, CodecError> {
        let _ = stored;
        self.decode(bytes)
    }

    /// Decodes a value in order to merge, copy or compare it. Entries that do not decode are kept as bytes. Only the
    /// built-in codec implements this, and it may change.
    #[doc(hidden)]
    fn decode_partly(&self, bytes: &[u8], stored: Option<&Value>) -> Result<Value, CodecError> {
        match stored {
            Some(stored) => self.decode_sharing(bytes, stored),
            None => self.decode(bytes),
        }
    }

    /// Returns `true` if a new key may keep `bytes` without a merge: they are exactly the encoding of a
    /// last-writer-wins value with only live, valid entries, and need no admission. Only the built-in codec implements
    /// this, and it may change.
    #[doc(hidden)]
    fn is_packable(&self, bytes: &[u8]) -> bool {
        let _ = bytes;
        false
    }

    /// Returns an empty value. If a key is deleted before this node knows its value, the gossip store keeps the empty
    /// value in its place. The default is `None`, in which case such a delete is propagated only while the removal
    /// window is in force.
    fn empty(&self) -> Option<Value> {
        None
    }

    /// Returns `true` if values of this codec have priority when a push/pull cannot hold all keys, as rings do. Called
    /// once, at registration. The default is `false`.
    #[doc(hidden)]
    fn goes_first(&self) -> bool {
        false
    }

    /// Returns `true` if programs other than Annulus, such as Go servers using dskit, understand this codec. If
    /// `false`, values are sent only to members that identify themselves as Annulus nodes. Called once, at
    /// registration. The default is `true`.
    fn is_known_to_others(&self) -> bool {
        true
    }

    /// Joins an update into a stored value. The default is [`Value::join`].
    ///
    /// Override this to follow another implementation's merge rules; every store calls it on write. Updates in transit
    /// between two stores are still combined with [`Value::join`], because they have no defined order.
    ///
    /// # Errors
    /// Returns [`ValueError`] if the values have different types or the type's code panicked.
    #[doc(hidden)]
    fn join(&self, stored: &Value, update: &Value, now: Now) -> Result<Joined, ValueError> {
        stored.join(update, now)
    }

    /// Returns the value to join into `base` to obtain `new`. A `base` of `None` counts as empty. The default is
    /// [`Value::delta`].
    ///
    /// Every store calls this when a compare-and-swap writes a whole value, and when a key is created. If
    /// [`Codec::join`] removes entries from the stored value before joining, override this method to match.
    ///
    /// # Errors
    /// Returns [`ValueError`] if the values have different types or the type's code panicked.
    #[doc(hidden)]
    fn delta(&self, new: &Value, base: Option<&Value>, now: Now) -> Result<Option<Value>, ValueError> {
        new.delta(base, now)
    }

    /// Returns `true` if joining `update` produced a `change` that is identical to `update`. The store then forwards
    /// the received bytes without encoding them again. The default, `false`, is always safe.
    #[doc(hidden)]
    fn is_all_of(&self, change: &Value, update: &Value) -> bool {
        let _ = (change, update);
        false
    }

    /// Returns a tracker that lets the gossip store send this value's heartbeats in the compact encoding. The default
    /// is `None`. Only built-in values implement this, and it may change.
    #[doc(hidden)]
    fn roll(&self, key: &str) -> Option<Box<dyn HeartbeatTracker>> {
        let _ = key;
        None
    }

    /// Filters a value received from another node before it is joined; see [`Admitted`]. The default admits the whole
    /// value.
    #[doc(hidden)]
    fn admit(&self, incoming: Value, known: Known<'_>, now: Now) -> Admitted {
        let _ = (known, now);
        incoming.into()
    }

    /// Converts a value to JSON, for display and for scripts.
    ///
    /// # Errors
    /// Returns [`CodecError`] if the value has the wrong type.
    fn to_json(&self, value: &Value) -> Result<serde_json::Value, CodecError>;

    /// Parses a value from JSON. Where supported, this is the inverse of [`Codec::to_json`].
    ///
    /// # Errors
    /// Returns [`CodecError`] if the JSON is invalid for this codec, or the codec does not support JSON input (the
    /// default).
    fn parse_json(&self, json: serde_json::Value) -> Result<Value, CodecError> {
        let _ = json;
        Err(CodecError::new(self.id(), "values of this codec cannot be written as JSON"))
    }
}

/// An error from encoding or decoding a value. Nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("codec {codec}: {reason}")]
pub struct CodecError {
    /// The codec's id.
    pub codec: String,
    /// A description of the failure.
    pub reason: String,
    panicked: Option<Panicked>,
}

impl CodecError {
    /// Creates an error for the codec with the given id.
    pub fn new(codec: &str, reason: impl Into<String>) -> Self {
        Self { codec: codec.to_owned(), reason: reason.into(), panicked: None }
    }

    /// Returns the panic that caused this error, if there was one.
    #[must_use]
    pub const fn panicked(&self) -> Option<&Panicked> {
        self.panicked.as_ref()
    }
}

/// A node's registry of codecs, looked up by key and id.
#[derive(Default)]
pub struct Codecs {
    /// In lookup order.
    routes: RwLock<Vec<Arc<Route>>>,
    registered: AtomicU64,
    faults: Arc<Faults>,
    guests: RwLock<Guests>,
    /// The root and the underlying registry, if this is a view from [`Codecs::under_root`].
    view: Option<(String, Arc<Self>)>,
}

/// Maximum number of unregistered keys that are relayed.
const MAX_GUEST_KEYS: usize = 64;

/// Codecs for values that this node relays but does not use.
#[derive(Default)]
struct Guests {
    codecs: Vec<Arc<dyn Codec>>,
    keys: usize,
}

impl Codecs {
    /// Returns a view for a store whose keys begin with `root`. The view supports only [`Codecs::for_key`], which
    /// removes the root and looks up the rest in this registry.
    #[doc(hidden)]
    #[must_use]
    pub fn under_root(self: &Arc<Self>, root: &str) -> Self {
        Self { view: Some((root.to_owned(), self.clone())), ..Self::default() }
    }

    /// Registers `codec` for every key that begins with `prefix`. The longest matching prefix wins; registering the
    /// same prefix again replaces its codec.
    pub fn register(&self, prefix: &str, codec: Arc<dyn Codec>) {
        self.add(KeyScope::Prefix, prefix, codec, false);
    }

    /// Registers `codec` for exactly this key. It takes precedence over every prefix. Registering the same key again
    /// replaces its codec.
    pub fn register_key(&self, key: &str, codec: Arc<dyn Codec>) {
        self.add(KeyScope::Key, key, codec, false);
    }

    /// Like [`Codecs::register_key`], but for a key that exists only in gossip. The key is omitted from
    /// [`Codecs::prefixes`], so a migration does not copy it.
    pub fn register_apart(&self, key: &str, codec: Arc<dyn Codec>) {
        self.add(KeyScope::Key, key, codec, true);
    }

    /// Like [`Codecs::register_apart`], but for every key that begins with `prefix`.
    pub fn register_prefix_apart(&self, prefix: &str, codec: Arc<dyn Codec>) {
        self.add(KeyScope::Prefix, prefix, codec, true);
    }

    /// Registers a fallback codec for keys that have no codec of their own. Values that peers gossip with this codec's
    /// id are stored, relayed and can be inspected. At most 64 such keys are accepted, and a migration does not copy
    /// them.
    pub fn register_guest(&self, codec: Arc<dyn Codec>) {
        self.guests.write().codecs.push(codec);
    }

    /// Assigns the fallback codec named `id` (see [`Codecs::register_guest`]) to a key that has no codec, and returns
    /// the key's route. Returns `None` if there is no such codec or `MAX_GUEST_KEYS` has been reached.
    fn register_as_guest(&self, key: &str, id: &str) -> Option<Arc<Route>> {
        let mut guests = self.guests.write();
        let codec = guests.codecs.iter().find(|codec| codec.id() == id).cloned()?;
        // Another thread may have registered the key in the meantime.
        if self.route(key).is_none() {
            if guests.keys == MAX_GUEST_KEYS {
                return None;
            }
            guests.keys += 1;
            self.register_apart(key, codec);
        }
        self.route(key)
    }

    fn add(&self, covers: KeyScope, name: &str, codec: Arc<dyn Codec>, apart: bool) {
        let id = guarded("id", || codec.id().to_owned()).unwrap_or_else(|fault| {
            // If `id` panics, register the codec with an empty id, which matches no incoming value.
            Label::new(name, self.faults.clone()).record(&fault);
            String::new()
        });
        let asked = |operation, answer: fn(&dyn Codec) -> bool| {
            guarded(operation, || answer(&*codec)).unwrap_or_else(|fault| {
                Label::new(name, self.faults.clone()).record(&fault);
                false
            })
        };
        let goes_first = asked("goes_first", |codec| codec.goes_first());
        let known_to_others = asked("is_known_to_others", |codec| codec.is_known_to_others());
        let label = (covers == KeyScope::Key).then(|| Label::new(name, self.faults.clone()));
        let name = name.to_owned();
        let codec = Some(codec);
        let faults = self.faults.clone();
        let holds_values = !goes_first && !Scope::is_internal(&id);
        let is_key = covers == KeyScope::Key;
        let scope = holds_values.then(|| Arc::new(Scope { name: name.clone(), is_key, codec: id.clone() }));
        let route =
            Route { covers, name: name.clone(), scope, id, goes_first, known_to_others, apart, label, faults, codec };
        let route = Arc::new(route);
        let name = name.as_str();
        let is_replaced = |known: &Route| (known.covers, known.name.as_str()) == (covers, name);
        let mut routes = self.routes.write();
        // Drop these after releasing the lock, because a codec's `Drop` is application code.
        let replaced: Vec<_> = routes.iter().filter(|known| is_replaced(known)).cloned().collect();
        routes.retain(|known| !is_replaced(known));
        routes.push(route);
        routes.cold_sort_by(|a, b| {
            let order = a.covers.cmp(&b.covers).then_with(|| b.name.len().cmp(&a.name.len()));
            order.then_with(|| a.name.cmp(&b.name))
        });
        self.registered.fetch_add(1, Ordering::Release);
        drop(routes);
        drop(replaced);
    }

    /// Returns the codec for a key. The returned codec converts panics of the registered codec into errors.
    #[must_use]
    pub fn for_key(&self, key: &str) -> Option<Arc<dyn Codec>> {
        match &self.view {
            Some((root, codecs)) => codecs.for_key(key.strip_prefix(root)?),
            None => self.of_key(key).map(|codec| codec as Arc<dyn Codec>),
        }
    }

    /// Returns `true` if a migration copies this key: it has a codec and is not gossip-only.
    #[must_use]
    pub fn is_mirrored(&self, key: &str) -> bool {
        self.route(key).is_some_and(|route| !route.apart)
    }

    /// Returns the codec for a key if its id equals `id`.
    #[must_use]
    pub fn for_key_and_id(&self, key: &str, id: &str) -> Option<Arc<dyn Codec>> {
        self.key_codec_with_id(key, id).map(|codec| codec as Arc<dyn Codec>)
    }

    pub(super) fn of_key(&self, key: &str) -> Option<Arc<KeyCodec>> {
        self.route(key).map(|route| route.for_key(key))
    }

    pub(super) fn key_codec_with_id(&self, key: &str, id: &str) -> Option<Arc<KeyCodec>> {
        let route = self.route(key).or_else(|| self.register_as_guest(key, id));
        route.filter(|route| route.id == id).map(|route| route.for_key(key))
    }

    /// Returns `true` if a codec with this id is registered for any key.
    pub(super) fn has_codec_id(&self, id: &str) -> bool {
        let routes = self.routes.read();
        routes.iter().any(|route| route.id == id)
    }

    /// Returns `true` if this key has priority when a push/pull cannot hold all keys.
    pub(super) fn goes_first(&self, key: &str) -> bool {
        self.route(key).is_some_and(|route| route.goes_first)
    }

    /// Returns `true` if both keys resolve to the same registration. Keys under one prefix do, unless a more specific
    /// registration covers one of them.
    pub(super) fn share_registration(&self, one: &str, other: &str) -> bool {
        let routes = [one, other].map(|key| self.route(key));
        matches!(routes, [Some(one), Some(other)] if Arc::ptr_eq(&one, &other))
    }

    fn route(&self, key: &str) -> Option<Arc<Route>> {
        let routes = self.routes.read();
        routes.iter().find(|route| route.matches(key)).cloned()
    }

    /// Returns this node's record of panics in application code.
    pub fn faults(&self) -> &Faults {
        &self.faults
    }

    /// Returns the number of registrations so far. A change means that [`Codecs::prefixes`] may have changed.
    pub fn registered(&self) -> u64 {
        self.registered.load(Ordering::Acquire)
    }

    /// Returns the registered prefixes and keys, except the gossip-only ones. Use them to list this node's keys in a
    /// store that other programs share. A listed key belongs to this node only if [`Codecs::for_key`] returns a codec
    /// for it.
    #[must_use]
    pub fn prefixes(&self) -> Vec<String> {
        let routes = self.routes.read();
        let mut names: Vec<_> = routes.iter().filter(|route| !route.apart).map(|route| route.name.clone()).collect();
        // The same name may be registered as both a key and a prefix.
        names.sort_unstable();
        names.dedup();
        names
    }
}

impl std::fmt::Debug for Codecs {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.prefixes()).finish()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    /// A codec that has only an id.
    struct Named(&'static str);

    impl Codec for Named {
        fn id(&self) -> &str {
            self.0
        }

        fn encode(&self, _: &Value) -> Result<Vec<u8>, CodecError> {
            Err(CodecError::new(self.0, "it only has a name"))
        }

        fn decode(&self, _: &[u8]) -> Result<Value, CodecError> {
            Err(CodecError::new(self.0, "it only has a name"))
        }

        fn to_json(&self, _: &Value) -> Result<serde_json::Value, CodecError> {
            Err(CodecError::new(self.0, "it only has a name"))
        }
    }

    fn codecs() -> Codecs {
        let codecs = Codecs::default();
        codecs.register("limits/", Arc::new(Named("limits")));
        codecs.register("limits/flags/", Arc::new(Named("flags")));
        codecs.register_key("limits/ring", Arc::new(Named("ring")));
        codecs.register_key("ring", Arc::new(Named("ring")));
        codecs
    }

    fn id(codecs: &Codecs, key: &str) -> Option<String> {
        codecs.for_key(key).map(|codec| codec.id().to_owned())
    }

    #[test]
    fn key_codec_matches_exactly_and_prefix_codec_matches_by_prefix() {
        let codecs = codecs();
        for (key, expected) in [
            ("ring", Some("ring")),
            ("limits/ring", Some("ring")),
            ("ring.bak", None),
            ("ring/", None),
            ("rings", None),
            ("rin", None),
            ("", None),
            ("a/ring", None),
            // This key only starts with the ring's key, so it gets the prefix's codec.
            ("limits/ring.bak", Some("limits")),
            ("limits/", Some("limits")),
            ("limits/flags/a", Some("flags")),
        ] {
            assert_eq!(id(&codecs, key).as_deref(), expected, "{key}");
        }
        assert_eq!(codecs.prefixes(), ["limits/", "limits/flags/", "limits/ring", "ring"]);
    }

    #[test]
    fn registering_again_replaces_only_the_same_kind_of_registration() {
        let codecs = codecs();
        codecs.register("ring", Arc::new(Named("other")));
        assert_eq!(id(&codecs, "ring").as_deref(), Some("ring"));
        assert_eq!(id(&codecs, "ring.bak").as_deref(), Some("other"));
        codecs.register_key("ring", Arc::new(Named("another")));
        assert_eq!(id(&codecs, "ring").as_deref(), Some("another"));
        assert_eq!(codecs.prefixes().len(), 4);
    }
}
