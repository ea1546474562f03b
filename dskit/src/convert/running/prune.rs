//! Removes the irrelevant settings from a `/config` response before it is parsed.
//!
//! A response has about 2,000 lines, of which a tenth concern rings. Parsing all of them for 1,000 processes would take
//! seconds. The programs print block-style YAML without anchors, so indentation alone delimits each setting.

use std::collections::HashSet;
use std::sync::LazyLock;

use crate::inspect::Program;

use super::blocks::HA_TRACKER_SWITCH;
use super::roles::WRITES_TO_INGESTERS;
use super::{COMPARTMENTS, KEEPS_TOKENS, dialect, id_key, shared_block, storage};

/// Keys outside the ring blocks, besides each program's switches.
const KEYS: &[&str] = &[
    "target",
    COMPARTMENTS,
    HA_TRACKER_SWITCH,
    WRITES_TO_INGESTERS,
    "server.http_path_prefix",
    "ruler.distributor.address",
    "ruler.query_frontend.address",
    "ruler.rule_evaluation_write_enabled",
    "runtime_config.file",
    "memberlist.advertise_addr",
    "memberlist.advertise_port",
    "memberlist.bind_addr",
    "memberlist.bind_port",
    "memberlist.cluster_label",
    "memberlist.cluster_label_verification_disabled",
    "memberlist.join_members",
    "memberlist.node_name",
    "memberlist.rejoin_interval",
    "memberlist.tls_enabled",
    "metrics_generator.storage.path",
];

/// Keys and sections of any `kvstore` block.
const STORE_KEYS: &[&str] = &[
    "store",
    "prefix",
    "consul",
    "consul.host",
    "consul.tls_enabled",
    "etcd",
    "etcd.endpoints",
    "etcd.tls_enabled",
    "multi",
    "multi.primary",
    "multi.secondary",
    "multi.mirror_enabled",
];

/// The dotted paths of the relevant keys outside `kvstore` blocks, and of the sections that contain them.
static RELEVANT: LazyLock<HashSet<String>> = LazyLock::new(|| {
    let mut keys: Vec<String> = KEYS.iter().map(|key| (*key).to_owned()).chain(storage::keys()).collect();
    for dialect in [Program::Cortex, Program::Mimir, Program::Loki, Program::Tempo].map(dialect) {
        keys.extend(dialect.switches.iter().map(|(_, key)| (*key).to_owned()));
        for ring in dialect.rings {
            let block = shared_block(ring);
            let own = KEEPS_TOKENS.iter().map(|(key, _)| *key).chain(["heartbeat_period", "tokens_file_path"]);
            keys.extend(own.map(|key| format!("{}.{key}", ring.path)));
            let shared = ["heartbeat_timeout", "replication_factor", "zone_awareness_enabled"];
            keys.extend(shared.map(|key| format!("{block}.{key}")));
            keys.extend([id_key(ring), ring.override_key()]);
        }
    }
    let sections = keys.iter().flat_map(|key| key.match_indices('.').map(move |(end, _)| key[..end].to_owned()));
    sections.chain(keys.iter().cloned()).collect()
});

/// Returns the lines of `yaml` without the settings that are known to be irrelevant.
pub(super) fn relevant_lines(yaml: &str) -> String {
    let mut kept = String::new();
    let mut path = String::new();
    // The indentation of each enclosing key, and the length of `path` before that key.
    let mut open: Vec<(usize, usize)> = Vec::new();
    let mut skipped_indent = None;
    for Line { text: line, indent, opens_store } in lines(yaml) {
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
            let is_store_key = || path.split_once("kvstore.").is_some_and(|(_, key)| STORE_KEYS.contains(&key));
            if !(opens_store || RELEVANT.contains(&path) || is_store_key()) {
                skipped_indent = Some(indent);
                continue;
            }
        }
        kept.push_str(line);
        kept.push('\n');
    }
    kept
}

struct Line<'a> {
    text: &'a str,
    indent: usize,
    /// Whether the line starts a `kvstore` block, or a section that contains one.
    opens_store: bool,
}

fn lines(yaml: &str) -> impl Iterator<Item = Line<'_>> {
    // From a block upwards, each key with less indentation encloses it.
    let mut lines = Vec::new();
    let mut inner = 0;
    for text in yaml.lines().rev() {
        let indent = text.bytes().take_while(|byte| *byte == b' ').count();
        let content = &text[indent..];
        let opens_store = content.starts_with("kvstore:") || (indent < inner && plain_key(content).is_some());
        if opens_store {
            inner = indent;
        }
        lines.push(Line { text, indent, opens_store });
    }
    lines.into_iter().rev()
}

/// Returns the key of a line that has the form `key:` or `key: value`.
fn plain_key(content: &str) -> Option<&str> {
    let end = content.bytes().position(|byte| !(byte.is_ascii_alphanumeric() || b"_-.".contains(&byte)))?;
    let (key, rest) = content.split_at(end);
    (!key.is_empty() && (rest == ":" || rest.starts_with(": "))).then_some(key)
}
