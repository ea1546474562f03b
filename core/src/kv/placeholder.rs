//! Separates the changes of keys from the other items of a prefix's watch.

use futures_util::StreamExt as _;

use super::store::Watch;

/// Drops the item with which the watch of an empty prefix reports that its store has recovered. That item is named after
/// the prefix, and would look like the delete of a key.
pub fn without_placeholder(changes: Watch, prefix: &str) -> Watch {
    let prefix = prefix.to_owned();
    let mut is_a_key = false;
    Box::pin(changes.filter(move |change| {
        let is_shown = *change.key != prefix || change.entry.is_some() || is_a_key;
        if *change.key == prefix && change.fresh {
            is_a_key = change.entry.is_some();
        }
        std::future::ready(is_shown)
    }))
}

#[cfg(test)]
mod tests {
    use futures_util::{FutureExt as _, stream};

    use super::*;
    use crate::kv::{Counter, Entry, KeyChange, Value};

    #[test]
    fn the_prefix_is_reported_as_deleted_only_if_it_was_a_key() {
        let change = |key: &str, exists: bool| KeyChange {
            key: key.into(),
            entry: exists.then(|| Entry { value: Value::new(Counter::default()), version: 1 }),
            fresh: true,
        };
        let changes = [("a", false), ("a", true), ("a", false), ("a", false), ("ab", false)];
        let watch = without_placeholder(Box::pin(stream::iter(changes.map(|(key, exists)| change(key, exists)))), "a");
        let shown = watch.map(|change| format!("{} {}", change.key, change.entry.is_some())).collect::<Vec<_>>();
        assert_eq!(shown.now_or_never().unwrap_or_default(), ["a true", "a false", "ab false"]);
    }
}
