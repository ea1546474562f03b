//! Conversion of Cortex, Mimir, Loki and Tempo configurations.
//!
//! These programs use Grafana's dskit library, so they share the `memberlist`, `kvstore` and ring blocks. One table
//! maps each setting in these blocks to its Annulus equivalent. The table drives the [`Converter`], the "dskit" column
//! of the configuration reference, and the hint shown when an Annulus file contains a dskit key.
//!
//! ```
//! use annulus::internal::dskit::{Converter, Program};
//!
//! let theirs = "memberlist: { join_members: [gossip-ring:7946], compression_enabled: false }";
//! let ours = Converter::new(Program::Mimir).text(theirs).convert()?;
//! assert!(ours.yaml.contains(r#"join_members: ["gossip-ring:7946"]"#));
//! assert!(ours.yaml.contains("compression: none"));
//! # Ok::<(), annulus::config::ConfigError>(())
//! ```

// Source layout:
//
// | file | content |
// |---|---|
// | `mapping.rs` | every dskit setting and its Annulus equivalent |
// | `programs.rs`, `rings.rs` | the targets, rings and defaults of each program |
// | `input.rs`, `arguments.rs`, `flags.rs`, `settings.rs` | reading files and command lines |
// | `running.rs` | the settings of a running process, for `annulus inspect`; not part of the stable API |
// | `values.rs` | value conversion |
// | `convert.rs`, `translate.rs`, `draft.rs`, `check.rs` | building and validating the output |

mod arguments;
mod check;
mod convert;
mod converted;
mod draft;
mod flags;
mod input;
mod mapping;
mod programs;
mod rings;
#[cfg(feature = "_inspect")]
pub mod running;
mod settings;
mod translate;
mod values;

use std::fmt::Write as _;

pub use self::convert::Converter;
pub use self::converted::Converted;
use self::mapping::{BLOCKS, Block, DskitSetting, LIFECYCLER, MEMBERLIST, Mapping, PARTITION_RING, RING, STORE};
pub use self::programs::Program;

/// Top-level sections that identify a Mimir, Loki or Tempo file.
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

/// Returns a hint on what to write instead of a dskit key, such as `memberlist.compression_enabled`, `rings[].kvstore`
/// or `lifecycler`. Returns `None` if the key is not a known dskit key.
pub(super) fn instead(path: &str) -> Option<String> {
    let of = |settings: &[DskitSetting], key: &str| settings.iter().find(|setting| setting.key == key).map(describe);
    if let Some(key) = path.strip_prefix("memberlist.") {
        return of(MEMBERLIST, key);
    }
    if let Some(key) = path.strip_prefix("kv.") {
        return of(STORE, key);
    }
    let ring = path.strip_prefix("rings[].").or_else(|| path.strip_prefix("partition_rings[]."));
    match ring.unwrap_or(path) {
        "kvstore" => Some("write the section `kv`, which configures the store for all rings".to_owned()),
        "ring" | "sharding_ring" | "lifecycler" => Some("write an item of the list `rings`".to_owned()),
        "partition_ring" => Some("write an item of the list `partition_rings`".to_owned()),
        "multi_kv_config" => Some("move it to the runtime file, and set runtime_config.file to that file".to_owned()),
        key if ring.is_some() => of(RING, key).or_else(|| of(LIFECYCLER, key)).or_else(|| of(PARTITION_RING, key)),
        section if SECTIONS.contains(&section) => {
            Some("convert this file with `annulus config convert --from cortex|mimir|loki|tempo`".to_owned())
        }
        _ => None,
    }
}

fn describe(setting: &DskitSetting) -> String {
    match setting.mapping {
        Mapping::Key(key) => format!("write {key}"),
        Mapping::Part(_, text) | Mapping::Instead(text) => text.to_owned(),
        Mapping::Nothing(why) => format!("remove it, because {why}"),
    }
}

/// Returns dskit's names for an Annulus key: its keys, if they differ, and its flags.
pub(super) fn names_of(ours: &str) -> Vec<String> {
    let own = ours.rsplit('.').next().unwrap_or_default();
    let mut names = Vec::<String>::new();
    for Block { flag_prefix, settings, .. } in BLOCKS {
        for setting in settings
            .iter()
            .filter(|setting| matches!(setting.mapping, Mapping::Key(key) | Mapping::Part(key, _) if key == ours))
        {
            let key = setting.key.rsplit('.').next().unwrap_or_default();
            if key != own && !names.iter().any(|name| name == key) {
                names.push(key.to_owned());
            }
            let flag = format!("-{flag_prefix}{}", setting.flag);
            if !setting.flag.is_empty() && !names.contains(&flag) {
                names.push(flag);
            }
        }
    }
    names
}

/// Returns the reference's list of the dskit settings that have no direct equivalent.
pub(super) fn without_key() -> String {
    let mut out = String::new();
    for Block { name: block, settings, .. } in BLOCKS {
        for setting in settings {
            let (Mapping::Part(_, text) | Mapping::Instead(text) | Mapping::Nothing(text)) = setting.mapping else {
                continue;
            };
            let name = if setting.key.is_empty() {
                format!("-{block}.{}", setting.flag)
            } else {
                format!("{block}.{}", setting.key)
            };
            let _ = writeln!(out, "- `{name}`: {text}.");
        }
    }
    out
}

#[cfg(test)]
mod tests;
