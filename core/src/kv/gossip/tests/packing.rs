//! Keys that are held in their encoded form.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use super::removals::{HOUR, checksum, keeping, node, sweep};
use super::*;
use crate::kv::{CodecError, Mergeable as _};

fn is_packed(store: &GossipStore) -> bool {
    store.contents.lock().entries.get(KEY).unwrap().open().is_none()
}

/// The codec of a map, which counts its calls of `decode` and can fail them.
#[derive(Default)]
struct Observed {
    decodes: AtomicUsize,
    fails: AtomicBool,
}

impl Codec for Observed {
    fn id(&self) -> &str {
        "annulus.lwwmap"
    }

    fn encode(&self, value: &Value) -> Result<Vec<u8>, CodecError> {
        Map::codec().encode(value)
    }

    fn decode(&self, bytes: &[u8]) -> Result<Value, CodecError> {
        self.decodes.fetch_add(1, Ordering::Relaxed);
        if self.fails.load(Ordering::Relaxed) {
            return Err(CodecError::new(self.id(), "out of order"));
        }
        Map::codec().decode(bytes)
    }

    fn to_json(&self, value: &Value) -> Result<serde_json::Value, CodecError> {
        Map::codec().to_json(value)
    }
}

fn joined_to(writer: &GossipStore, codec: &Arc<Observed>, now: Now) -> GossipStore {
    let mut store = store();
    store.codecs.register("app/", codec.clone());
    store.handle(now, Input::RemoteState { bytes: writer.local_state(), join: true });
    assert!(is_packed(&store));
    store
}

#[test]
fn a_packed_key_is_compared_and_sent_without_decoding_and_decoded_once_for_reads() {
    let now = start();
    let mut writer = store();
    insert(&mut writer, now, KEY, "a", 1);
    let codec = Arc::new(Observed::default());
    let mut reader = joined_to(&writer, &codec, now);
    codec.decodes.store(0, Ordering::Relaxed);

    assert_eq!(checksum(&mut reader), checksum(&mut writer));
    assert_eq!(reader.local_state(), writer.local_state());
    reader.handle(now, Input::RemoteState { bytes: writer.local_state(), join: false });
    sweep(&mut reader, now + HOUR);
    assert_eq!(codec.decodes.load(Ordering::Relaxed), 0);

    for _ in 0..2 {
        assert_eq!(entries(&reader, KEY), entries(&writer, KEY));
    }
    assert_eq!(codec.decodes.load(Ordering::Relaxed), 1);
}

#[test]
fn a_codec_that_fails_later_loses_nothing() {
    let now = start();
    let mut writer = store();
    insert(&mut writer, now, KEY, "a", 1);
    let codec = Arc::new(Observed::default());
    let mut reader = joined_to(&writer, &codec, now);

    codec.fails.store(true, Ordering::Relaxed);
    let unreadable = reader.get(KEY).unwrap().value;
    assert!(!unreadable.is::<Map>());
    assert!(unreadable.delta(None, now).is_err(), "it must not pass for an absent key");
    assert!(reader.join(now, KEY, &Value::new(map(now, &["b"]))).is_err());
    assert_eq!(reader.local_state(), writer.local_state());

    codec.fails.store(false, Ordering::Relaxed);
    assert_eq!(entries(&reader, KEY), entries(&writer, KEY));
}

#[test]
fn a_packed_key_keeps_its_old_tombstones_and_reports_only_real_changes() {
    let now = start();
    let mut writer = node(keeping());
    let mut reader = node(keeping());
    insert(&mut writer, now, KEY, "kept", 1);
    insert(&mut writer, now, KEY, "removed", 2);
    let writes = broadcasts(&mut writer);
    remove(&mut writer, now, KEY, "removed");
    deliver(&mut reader, now, &writes);
    deliver(&mut reader, now, &broadcasts(&mut writer));
    let before = reader.get(KEY).unwrap().value;
    outputs(&mut reader);

    let later = now + HOUR;
    sweep(&mut writer, later);
    sweep(&mut reader, later);
    assert!(is_packed(&reader));
    assert!(!is_packed(&writer), "the writer must remember its changes");
    assert_eq!(outputs(&mut reader).1, []);
    assert_eq!(checksum(&mut reader), checksum(&mut writer));

    insert(&mut reader, later, KEY, "new", 3);
    deliver(&mut reader, later, &writes);
    let after = reader.get(KEY).unwrap().value;
    assert_eq!(after.downcast_ref::<Map>().unwrap().changed_since(before.downcast_ref().unwrap()), ["new"]);
}

#[test]
fn a_writer_packs_a_value_that_it_wrote_whole_and_still_repeats_it_after_an_earlier_delete() {
    let now = start();
    let mut writer = node(keeping());
    let mut deleter = node(keeping());
    insert(&mut writer, now, KEY, "a", 1);
    deliver(&mut deleter, now, &broadcasts(&mut writer));
    outputs(&mut deleter);

    let first_sweep = now + MINUTE;
    deleter.delete(now + Duration::from_secs(58), KEY).unwrap();
    insert(&mut writer, now + Duration::from_secs(59), KEY, "a", 2);
    let written = broadcasts(&mut writer);
    sweep(&mut writer, first_sweep);
    assert!(is_packed(&writer));

    writer.rebroadcast_own(first_sweep);
    assert_eq!(broadcasts(&mut writer)[0].payload, written[0].payload);
    deliver(&mut writer, first_sweep, &broadcasts(&mut deleter));
    assert_eq!(entries(&writer, KEY), Some(vec![("a".into(), 2)]));
}
