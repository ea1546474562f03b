//! Tests a codec that panics: which values are skipped, which still work, and which are dropped without being decoded.
#![allow(clippy::unwrap_used)]

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;

use crate::kv::gossip::*;
use crate::kv::pair::KeyValuePair;
use crate::kv::pair::append_state;
use crate::kv::{CborCodec, Codec, CodecError, LwwMap};

type Map = LwwMap<u8>;

const SECOND: Duration = Duration::from_secs(1);

/// A map codec with an intermittent bug.
struct Buggy {
    inner: CborCodec<Map>,
    bug: Arc<Mutex<&'static str>>,
    decoded: Arc<Mutex<usize>>,
}

impl Buggy {
    fn at(&self, operation: &str) {
        let bug = *self.bug.lock();
        assert!(bug != operation, "a bug in {operation}");
    }
}

impl Codec for Buggy {
    fn id(&self) -> &str {
        self.inner.id()
    }

    fn encode(&self, value: &Value) -> Result<Vec<u8>, CodecError> {
        self.at("encode");
        self.inner.encode(value)
    }

    fn decode(&self, bytes: &[u8]) -> Result<Value, CodecError> {
        *self.decoded.lock() += 1;
        self.at("decode");
        self.inner.decode(bytes)
    }

    fn empty(&self) -> Option<Value> {
        self.inner.empty()
    }

    fn to_json(&self, value: &Value) -> Result<serde_json::Value, CodecError> {
        self.inner.to_json(value)
    }
}

struct Bench {
    store: GossipStore,
    now: Now,
    bug: Arc<Mutex<&'static str>>,
    decoded: Arc<Mutex<usize>>,
}

impl Bench {
    fn new() -> Self {
        let bug = Arc::new(Mutex::new(""));
        let decoded = Arc::new(Mutex::new(0));
        let codecs = Arc::new(Codecs::default());
        codecs.register("app/", Arc::new(Map::codec()));
        let inner = Map::codec();
        codecs.register("bad/", Arc::new(Buggy { inner, bug: bug.clone(), decoded: decoded.clone() }));
        let now = Now { unix: Duration::from_secs(1_800_000_000), ..Now::read() };
        Self { store: GossipStore::new(GossipConfig::default(), codecs), now, bug, decoded }
    }

    fn bug(&self, bug: &'static str) {
        *self.bug.lock() = bug;
    }

    fn write(&mut self, key: &str, name: &str) -> Result<CasOutcome, StoreError> {
        let mut map = Map::new();
        map.insert(self.now, name, 1);
        self.store.join(self.now, key, &Value::new(map))
    }

    /// Returns a key-value pair as another node would send it.
    fn pair(&self, key: &str, name: &str) -> Bytes {
        let mut map = Map::new();
        map.insert(self.now, name, 1);
        let value = Map::codec().encode(&Value::new(map)).unwrap().into();
        let codec = Map::codec().id().to_owned();
        KeyValuePair { key: key.to_owned(), value, codec, deleted: false, update_time_millis: 0 }.to_bytes()
    }

    fn hears(&mut self, key: &str, name: &str) {
        let pair = self.pair(key, name);
        self.store.handle(self.now, Input::UserMessage(pair));
    }

    fn names(&self, key: &str) -> Vec<String> {
        self.store.get(key).map(|entry| entry.value.content()).unwrap_or_default()
    }
}

#[test]
fn codec_panic_quarantines_the_key_until_the_quarantine_expires() {
    let mut bench = Bench::new();
    bench.bug("decode");
    bench.hears("bad/k", "a");
    let decoded = *bench.decoded.lock();
    for _ in 0..100 {
        bench.hears("bad/k", "a");
    }
    bench.hears("bad/other", "a");
    assert_eq!(*bench.decoded.lock(), decoded + 1, "only the quarantined key is skipped");
    let stats = *bench.store.stats();
    assert_eq!((stats.panicked, stats.quarantined, stats.invalid_value), (2, 100, 0));
    bench.bug("");
    bench.hears("bad/k", "a");
    assert!(bench.names("bad/k").is_empty());
    bench.now = bench.now + SECOND;
    bench.hears("bad/k", "a");
    assert_eq!(bench.names("bad/k"), ["a"]);
}

#[test]
fn rest_of_a_remote_state_is_merged_when_one_value_panics() {
    let mut bench = Bench::new();
    bench.bug("decode");
    let mut state = BytesMut::new();
    for key in ["app/a", "bad/k", "app/b"] {
        append_state(&mut state, &bench.pair(key, "x"));
    }
    bench.store.handle(bench.now, Input::RemoteState { bytes: state.freeze(), join: true });
    assert_eq!(bench.store.list(""), ["app/a", "app/b"]);
}

#[test]
fn unencodable_value_is_omitted_from_local_state_and_deletable_after_recovery() {
    let mut bench = Bench::new();
    bench.write("bad/k", "a").unwrap();
    bench.write("app/k", "a").unwrap();
    bench.bug("encode");
    let mut other = Bench::new();
    other.store.handle(bench.now, Input::RemoteState { bytes: bench.store.local_state(), join: true });
    assert_eq!(other.store.list(""), ["app/k"]);
    let error = bench.write("bad/k", "b").unwrap_err();
    assert!(matches!(&error, StoreError::Panicked { key, .. } if key == "bad/k"), "{error}");
    assert_eq!(bench.names("bad/k"), ["a"], "the stored value is unchanged");
    assert!(bench.store.delete(bench.now, "bad/k").is_err(), "the codec cannot encode the delete");
    bench.bug("");
    bench.store.delete(bench.now, "bad/k").unwrap();
    assert_eq!(bench.store.list(""), ["app/k"]);
}

#[test]
fn write_if_is_rejected_after_a_concurrent_write_or_delete() {
    let mut bench = Bench::new();
    let contents = bench.store.contents();
    let value = |name: &str| {
        let mut map = Map::new();
        map.insert(bench.now, name, 1);
        Value::new(map)
    };
    let (first, second) = (value("a"), value("b"));
    let (found, absent) = contents.current("app/k");
    assert!((found.is_none(), absent) == (true, 0));
    let write = |store: &mut GossipStore, version, value: &Value| {
        store.write_if(bench.now, "app/k", version, CasAction::Write(value.clone())).unwrap()
    };
    assert!(matches!(write(&mut bench.store, absent, &first), Some(CasOutcome::Written { .. })));
    assert!(write(&mut bench.store, absent, &second).is_none());
    let (found, version) = contents.current("app/k");
    assert!(found.is_some());
    bench.store.delete(bench.now, "app/k").unwrap();
    assert!(write(&mut bench.store, version, &second).is_none(), "the key was deleted concurrently");
    let (found, version) = contents.current("app/k");
    assert!(found.is_none() && version > 0);
    assert!(matches!(write(&mut bench.store, version, &second), Some(CasOutcome::Written { .. })));
    // An operation that writes nothing succeeds. One that cannot write returns an error.
    assert!(matches!(bench.store.write_if(bench.now, "app/k", 0, CasAction::Keep), Ok(Some(CasOutcome::Unchanged))));
    assert!(matches!(bench.store.write_if(bench.now, "none", 0, CasAction::Keep), Err(StoreError::NoCodec { .. })));
}
