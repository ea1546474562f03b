//! The settings of dskit and their Annulus equivalents.
//!
//! One table drives the "dskit" column of the configuration reference, the hint shown when an Annulus file contains a
//! dskit key, and `annulus config convert`.

pub mod mapping;

use std::fmt::Write as _;

use self::mapping::{BLOCKS, Block, DskitSetting, LIFECYCLER, MEMBERLIST, Mapping, PARTITION_RING, RING, STORE};

/// Top-level sections that identify a Mimir, Loki or Tempo file.
pub const SECTIONS: &[&str] = &[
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
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::config::schema;

    #[test]
    fn every_key_in_the_conversion_table_exists_in_the_schema() {
        let named = BLOCKS.iter().flat_map(|block| block.settings);
        let named = named.filter_map(|setting| match setting.mapping {
            Mapping::Key(key) | Mapping::Part(key, _) => Some(key),
            Mapping::Instead(_) | Mapping::Nothing(_) => None,
        });
        let missing: BTreeSet<&str> = named.filter(|key| schema::find(key).is_none()).collect();
        assert!(
            missing.is_empty(),
            "src/config/dskit/mapping.rs names {missing:?}, which are not in the schema: were they renamed?"
        );
    }

    #[test]
    fn dskit_keys_get_a_hint_with_the_annulus_equivalent() {
        for (path, part) in [
            ("memberlist.compression_enabled", "memberlist.compression: none"),
            ("memberlist.acquire_writer_timeout", "remove it, because"),
            ("kv.consul.http_client_timeout", "heartbeat_timeout"),
            ("rings[].instance_addr", "node.address"),
            ("rings[].instance_id", "write node.id"),
            ("rings[].availability_zone", "write node.zone"),
            ("rings[].kvstore", "`kv`"),
            ("partition_rings[].kvstore", "`kv`"),
            ("kvstore", "`kv`"),
            ("lifecycler", "`rings`"),
            ("multi_kv_config", "runtime_config.file"),
            ("ingester", "annulus config convert"),
        ] {
            assert!(instead(path).is_some_and(|text| text.contains(part)), "{path}: {:?}", instead(path));
        }
        for path in ["memberlist.bind_prot", "kv.acl_token", "rings[].nmae", "membrelist", "node.ingester"] {
            assert_eq!(instead(path), None, "{path}");
        }
    }
}
