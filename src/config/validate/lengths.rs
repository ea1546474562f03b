//! Detects values that are too long for gossip or for a ring entry.
//!
//! A node starts with such a value and reports a problem, because its other rings and stores may work.
//! `annulus config check` fails.

use annulus_core::kv::pair::MAX_KEY_LEN;
use annulus_core::ring::codec::MAX_TEXT;

use crate::config::Config;
use crate::config::error::ConfigProblem;

/// Returns a problem for each value that is too long.
pub(crate) fn problems(config: &Config) -> Vec<ConfigProblem> {
    let mut found = Vec::new();
    let rings = config.rings.iter().enumerate().map(|(index, ring)| ("rings", index, &ring.key));
    let partitions =
        config.partition_rings.iter().enumerate().map(|(index, ring)| ("partition_rings", index, &ring.key));
    for (list, index, key) in rings.chain(partitions) {
        let bytes = config.kv.full_key(key).len();
        if config.kv.uses_gossip() && bytes > MAX_KEY_LEN {
            let reason = format!(
                "has {bytes} bytes together with kv.prefix, but gossip cannot store a key of more than {MAX_KEY_LEN}; \
                 shorten the key or the prefix"
            );
            found.push(ConfigProblem { key: format!("{list}[{index}].key"), reason });
        }
    }
    let bytes = config.node.address.len();
    if bytes > MAX_TEXT && config.rings.iter().any(|ring| ring.join) {
        let reason = format!(
            "has {bytes} bytes, but other nodes reject a ring entry whose address has more than {MAX_TEXT}; shorten it"
        );
        found.push(ConfigProblem { key: "node.address".to_owned(), reason });
    }
    found
}
