//! Removes the irrelevant settings from a `/config` response before it is parsed.
//!
//! A response has about 2,000 lines, of which a tenth concern rings. Parsing all of them for 1,000 processes would take
//! seconds. The programs print block-style YAML without anchors, so indentation alone delimits each setting.

use std::collections::HashSet;
use std::sync::LazyLock;

use annulus_core::inspect::Program;

use super::{dialect, id_key, shared_block};

/// Keys outside the ring blocks, besides each program's switches.
const KEYS: &[&str] = &[
    "target",
    "runtime_config.file",
    "memberlist.advertise_addr",
    "memberlist.advertise_port",
    "memberlist.bind_addr",
    "memberlist.bind_port",
    "memberlist.cluster_label",
    "memberlist.cluster_label_verification_disabled",
    "memberlist.join_members",
    "memberlist.node_name",
    "memberlist.tls_enabled",
    "metrics_generator.storage.path",
];

/// Keys of a `kvstore` block.
const STORE_KEYS: &[&str] = &[
    "store",
    "prefix",
    "consul.host",
    "consul.tls_enabled",
    "etcd.endpoints",
    "etcd.tls_enabled",
    "multi.primary",
    "multi.secondary",
    "multi.mirror_enabled",
];

/// The dotted paths of all relevant keys and of the sections that contain them.
static RELEVANT: LazyLock<HashSet<String>> = LazyLock::new(|| {
    let mut keys: Vec<String> = KEYS.iter().map(|key| (*key).to_owned()).collect();
    for dialect in [Program::Cortex, Program::Mimir, Program::Loki, Program::Tempo].map(dialect) {
        keys.extend(dialect.switches.iter().map(|(_, key)| (*key).to_owned()));
        for ring in dialect.rings {
            let (store, block) = (ring.store(), shared_block(ring));
            keys.extend(STORE_KEYS.iter().map(|key| format!("{store}.{key}")));
            let shared = ["heartbeat_timeout", "replication_factor", "zone_awareness_enabled"];
            keys.extend(shared.map(|key| format!("{block}.{key}")));
            keys.extend([id_key(ring), ring.override_key(), format!("{}.heartbeat_period", ring.path)]);
        }
    }
    let sections = keys.iter().flat_map(|key| key.match_indices('.').map(move |(end, _)| key[..end].to_owned()));
    sections.chain(keys.iter().cloned()).collect()
});

/// Returns the lines of `yaml` without the settings that are known to be irrelevant.
pub(super) fn relevant_lines(yaml: &str) -> String {
    let (mut kept, mut path) = (String::new(), String::new());
    // The indentation of each enclosing key, and the length of `path` before that key.
    let mut open: Vec<(usize, usize)> = Vec::new();
    let mut skipped_indent = None;
    for line in yaml.lines() {
        let indent = line.bytes().take_while(|byte| *byte == b' ').count();
        let content = &line[indent..];
        // The items of a list may have the same indentation as its key.
        let is_inside = |key: usize| indent > key || content.is_empty() || (indent == key && content.starts_with("- "));
        if skipped_indent.is_some_and(is_inside) {
            continue;
        }
        skipped_indent = None;
        if let Some(key) = plain_key(content) {
            while let Some((_, length)) = open.pop_if(|(outer, _)| *outer >= indent) {
                path.truncate(length);
            }
            open.push((indent, path.len()));
            if !path.is_empty() {
                path.push('.');
            }
            path.push_str(key);
            if !RELEVANT.contains(&path) {
                skipped_indent = Some(indent);
                continue;
            }
        }
        kept.push_str(line);
        kept.push('\n');
    }
    kept
}

/// Returns the key of a line that has the form `key:` or `key: value`.
fn plain_key(content: &str) -> Option<&str> {
    let end = content.bytes().position(|byte| !(byte.is_ascii_alphanumeric() || b"_-.".contains(&byte)))?;
    let (key, rest) = content.split_at(end);
    (!key.is_empty() && (rest == ":" || rest.starts_with(": "))).then_some(key)
}
