//! What Mimir, Loki and Tempo call the settings, and their files turned into ours.
//!
//! These programs share dskit, Grafana's library, and with it the blocks `memberlist`, `kvstore`, and those of their
//! rings. One table says of each setting in them what it is here (`table.rs`). The converter goes by it, the reference
//! has its column "dskit" from it, and a key of theirs in a file of ours is refused with what to write instead.
//!
//! ```
//! use annulus::config::dskit::{Converter, Program};
//!
//! let theirs = "memberlist: { join_members: [gossip-ring:7946], compression_enabled: false }";
//! let ours = Converter::new(Program::Mimir).text(theirs).convert()?;
//! assert!(ours.yaml.contains(r#"join_members: ["gossip-ring:7946"]"#));
//! assert!(ours.yaml.contains("compression: none"));
//! # Ok::<(), annulus::config::ConfigError>(())
//! ```
//!
//! | file | what |
//! |---|---|
//! | `table.rs` | every setting of theirs, and what it is here |
//! | `rings.rs` | the rings of each program |
//! | `flags.rs` | their command lines |
//! | `values.rs` | their values as ours are written |
//! | `convert.rs`, `work.rs`, `draft.rs` | their file to ours |

mod convert;
mod converted;
mod draft;
mod flags;
mod rings;
mod table;
mod values;
mod work;

use std::fmt::Write as _;

pub use self::convert::Converter;
pub use self::converted::Converted;
pub use self::rings::Program;
use self::table::{BLOCKS, Here, LIFECYCLER, MEMBERLIST, PARTITION_RING, RING, STORE, Theirs};

/// Sections that only their files have at the top.
const SECTIONS: &[&str] = &[
    "alertmanager",
    "auth_enabled",
    "backend_scheduler",
    "backend_worker",
    "blocks_storage",
    "common",
    "compactor",
    "distributor",
    "frontend",
    "ingester",
    "ingester_client",
    "limits",
    "limits_config",
    "live_store",
    "metrics_generator",
    "multitenancy_enabled",
    "overrides",
    "querier",
    "query_frontend",
    "query_range",
    "query_scheduler",
    "ruler",
    "schema_config",
    "server",
    "storage",
    "storage_config",
    "store_gateway",
    "target",
];

/// What to write in place of a key that is theirs: `memberlist.compression_enabled`, `rings[].kvstore`, `lifecycler`.
/// `None` when they have no such key either, or it is ours.
pub(super) fn instead(path: &str) -> Option<String> {
    let of = |settings: &[Theirs], key: &str| settings.iter().find(|setting| setting.key == key).map(said);
    if let Some(key) = path.strip_prefix("memberlist.") {
        return of(MEMBERLIST, key);
    }
    if let Some(key) = path.strip_prefix("kv.") {
        return of(STORE, key);
    }
    let ring = path.strip_prefix("rings[].").or_else(|| path.strip_prefix("partition_rings[]."));
    match ring.unwrap_or(path) {
        "kvstore" => Some("write the section `kv`, which is the store of all rings".to_owned()),
        "ring" | "sharding_ring" | "lifecycler" => Some("write an item of the list `rings`".to_owned()),
        "partition_ring" => Some("write an item of the list `partition_rings`".to_owned()),
        "multi_kv_config" => Some("it belongs into the runtime file, which runtime_config.file names".to_owned()),
        key if ring.is_some() => of(RING, key).or_else(|| of(LIFECYCLER, key)).or_else(|| of(PARTITION_RING, key)),
        section if SECTIONS.contains(&section) => {
            Some("this looks like a file of theirs; `annulus config convert --from mimir|loki|tempo` makes one of ours from it".to_owned())
        }
        _ => None,
    }
}

fn said(setting: &Theirs) -> String {
    match setting.here {
        Here::Key(key) => format!("write {key}"),
        Here::Part(_, text) | Here::Instead(text) => text.to_owned(),
        Here::Nothing(why) => format!("nothing is to be written: {why}"),
    }
}

/// What dskit calls one of our keys, for the reference: its key where that has another name, and its flag.
pub(super) fn name_of(ours: &str) -> String {
    let own = ours.rsplit('.').next().unwrap_or_default();
    let mut names = Vec::new();
    for (_, prefix, settings) in BLOCKS {
        for setting in
            settings.iter().filter(|setting| matches!(setting.here, Here::Key(key) | Here::Part(key, _) if key == ours))
        {
            let key = setting.key.rsplit('.').next().unwrap_or_default();
            if key != own && !names.contains(&format!("`{key}`")) {
                names.push(format!("`{key}`"));
            }
            let flag = format!("`-{prefix}{}`", setting.flag);
            if !setting.flag.is_empty() && !names.contains(&flag) {
                names.push(flag);
            }
        }
    }
    if names.is_empty() { "–".to_owned() } else { names.join(", ") }
}

/// The settings of dskit that are no keys here, for the reference.
pub(super) fn without_key() -> String {
    let mut out = String::new();
    for (block, _, settings) in BLOCKS {
        for setting in settings {
            let (Here::Part(_, text) | Here::Instead(text) | Here::Nothing(text)) = setting.here else { continue };
            let name = if setting.key.is_empty() {
                format!("-{block}.{}", setting.flag)
            } else {
                format!("{block}.{}", setting.key)
            };
            let _ = writeln!(out, "| `{name}` | {text} |");
        }
    }
    out
}

#[cfg(test)]
mod tests;
