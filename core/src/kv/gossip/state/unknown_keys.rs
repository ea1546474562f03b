//! Keys that peers gossip and this node does not store. They belong to unrelated rings, or to this node's ring if it is
//! configured with a different key.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Maximum number of keys tracked. Peers control how many exist.
const MAX_KEYS: usize = 16;

/// How long a key stays listed after a peer last gossiped it: five default push/pull intervals.
const RETENTION: Duration = Duration::from_secs(150);

/// The keys that peers recently gossiped and that this node rejected, because it has no codec or a different one for
/// them.
#[derive(Debug, Default)]
pub(crate) struct UnknownKeys(BTreeMap<Arc<str>, LastSeen>);

#[derive(Debug)]
struct LastSeen {
    codec: String,
    at: Instant,
}

impl UnknownKeys {
    /// Records a rejected pair.
    pub(crate) fn record(&mut self, at: Instant, key: &str, codec: &str) {
        if let Some(known) = self.0.get_mut(key) {
            known.at = at;
            if known.codec != codec {
                codec.clone_into(&mut known.codec);
            }
            return;
        }
        if self.0.len() >= MAX_KEYS {
            self.0.retain(|_, known| at.saturating_duration_since(known.at) < RETENTION);
        }
        if self.0.len() < MAX_KEYS {
            self.0.insert(key.into(), LastSeen { codec: codec.to_owned(), at });
        }
    }

    /// Returns the keys that peers still gossip with this codec.
    pub(crate) fn of_codec(&self, now: Instant, codec: &str) -> Vec<Arc<str>> {
        let is_gossiped =
            |known: &LastSeen| known.codec == codec && now.saturating_duration_since(known.at) < RETENTION;
        self.0.iter().filter(|(_, known)| is_gossiped(known)).map(|(key, _)| key.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn a_key_is_listed_under_its_codec_for_as_long_as_it_is_gossiped() {
        let mut keys = UnknownKeys::default();
        let start = Instant::now();
        keys.record(start, "b/ring", "ringDesc");
        keys.record(start, "a/ring", "ringDesc");
        keys.record(start, "flags", "json");
        keys.record(start + SECOND * 100, "b/ring", "ringDesc");
        let expect = |at, codec, expected: &[&str]| {
            let names = keys.of_codec(start + SECOND * at, codec);
            assert_eq!(names.iter().map(|name| &**name).collect::<Vec<_>>(), expected, "{codec} after {at} s");
        };
        expect(149, "ringDesc", &["a/ring", "b/ring"]);
        expect(150, "ringDesc", &["b/ring"]);
        expect(250, "ringDesc", &[]);
        expect(0, "json", &["flags"]);
    }

    #[test]
    fn unknown_keys_are_bounded_and_expired_ones_are_evicted() {
        let mut keys = UnknownKeys::default();
        let start = Instant::now();
        (0..1_000).for_each(|number| keys.record(start, &number.to_string(), "ringDesc"));
        assert_eq!(keys.of_codec(start, "ringDesc").len(), MAX_KEYS);
        keys.record(start + RETENTION, "new", "ringDesc");
        assert_eq!(keys.of_codec(start + RETENTION, "ringDesc"), [Arc::from("new")]);
    }
}
