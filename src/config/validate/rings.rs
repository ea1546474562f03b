//! Validation of the `rings` section.

use std::collections::HashSet;
use std::time::Duration;

use annulus_core::ring::MergeStrategy;

use super::Problems;
use super::stores::failure_detection_time;
use crate::config::{Config, RingConfig, TokenStrategy, consul_key, spread_minimizing};

/// Maximum tokens per instance.
const MAX_TOKENS: u32 = 4096;

pub(super) fn problems(config: &Config, found: &mut Problems) {
    let mut names = HashSet::new();
    for (index, ring) in config.rings.iter().enumerate() {
        let at = |key: &str| format!("rings[{index}].{key}");
        name_and_key(config, (&ring.name, &ring.key), &mut names, &at, found);
        self::ring(config, ring, &at, found);
    }
}

/// Checks the name and key of an instance ring or partition ring.
pub(super) fn name_and_key<'a>(
    config: &Config,
    (name, key): (&'a str, &str),
    names: &mut HashSet<&'a str>,
    at: &dyn Fn(&str) -> String,
    found: &mut Problems,
) {
    if !names.insert(name) {
        found.add(at("name"), format!("there are two rings named `{name}`; give each its own name"));
    }
    found.check(
        !name.is_empty(),
        &at("name"),
        "is not set; give the ring a name, which identifies it in the library and on the web pages",
    );
    found.check(!key.is_empty(), &at("key"), "is empty; set the key under which the ring is stored");
    let full = config.kv.full_key(key);
    if config.kv.uses_consul()
        && !key.is_empty()
        && let Some(reason) = consul_key::refusal(&full)
    {
        found.add(at("key"), format!("results in the key {full:?}, which Consul cannot store: {reason}"));
    }
    found.check(!full.contains(char::is_control), &at("key"), "contains a control character");
}

fn ring(config: &Config, ring: &RingConfig, at: &dyn Fn(&str) -> String, found: &mut Problems) {
    found.check(ring.replication_factor > 0, &at("replication_factor"), "must be at least 1");
    found.check(
        (1..=MAX_TOKENS).contains(&ring.num_tokens),
        &at("num_tokens"),
        "must be between 1 and 4096; more tokens enlarge the ring without improving its balance",
    );
    found.check(
        ring.heartbeat_timeout > ring.heartbeat_period,
        &at("heartbeat_timeout"),
        "must be longer than heartbeat_period, or every instance is unhealthy between two heartbeats",
    );
    let noticed = failure_detection_time(config);
    found.check(
        noticed.is_zero() || ring.heartbeat_timeout >= ring.heartbeat_period.saturating_add(noticed),
        &at("heartbeat_timeout"),
        &format!(
            "must be longer than heartbeat_period by {} at least; otherwise every instance looks dead before a hung \
             store is detected",
            humantime::format_duration(noticed)
        ),
    );
    let told = config.memberlist.notify_interval;
    found.check(
        told.is_zero()
            || !config.kv.uses_gossip()
            || ring.heartbeat_timeout > ring.heartbeat_period.saturating_add(told),
        &at("heartbeat_timeout"),
        "must be longer than heartbeat_period plus memberlist.notify_interval; otherwise instances look dead between \
         notifications",
    );
    found.check(
        ring.heartbeat_period >= Duration::from_secs(1),
        &at("heartbeat_period"),
        "must be at least 1s, because heartbeat timestamps are in whole seconds",
    );
    if ring.join && ring.zone_awareness_enabled {
        found.check(
            !config.node.zone.is_empty(),
            &at("zone_awareness_enabled"),
            "needs node.zone; set it to this instance's availability zone",
        );
    }
    if ring.join && ring.token_generation_strategy == TokenStrategy::SpreadMinimizing {
        if let Err((key, reason)) = spread_minimizing::place(config, ring) {
            found.add(at(key), reason);
        }
        found.check(
            ring.tokens_file_path.is_empty(),
            &at("tokens_file_path"),
            "must be empty with spread-minimizing tokens, because they are computed and a file could hold different \
             ones",
        );
    }
    found.check(
        ring.merge_strategy == MergeStrategy::Lattice || !config.kv.is_multi(),
        &at("merge_strategy"),
        "dskit cannot be used with kv.store multi, because its result depends on the order of updates; use lattice, \
         which gives the same owners",
    );
}
