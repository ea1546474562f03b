//! Validation of settings and their combinations. Each problem names the key and the fix.

pub(crate) mod addresses;
pub(super) mod duplicates;
pub(super) mod lengths;
mod memberlist;
mod partitions;
pub(super) mod placeholders;
mod rings;
pub(super) mod root;
mod stores;
pub(super) mod stray_characters;
mod tls;
pub(crate) mod warnings;

use std::net::SocketAddr;
use std::time::Duration;

use annulus_core::escape::hide_password;

use super::error::ConfigProblem;
use super::load::erased::is_lacking;
use super::{Config, HttpConfig, PropagationTrackerConfig, RuntimeConfigFiles};

/// Maximum length of a name or label in the wire format.
const MAX_NAME_BYTES: usize = 255;

/// Length of the suffix added by `randomize_node_name`: a hyphen and eight digits.
const RANDOM_SUFFIX_LEN: usize = 9;

/// The problems found so far.
struct Problems(Vec<ConfigProblem>);

impl Problems {
    fn add(&mut self, key: impl Into<String>, reason: impl Into<String>) {
        self.0.push(ConfigProblem { key: key.into(), reason: reason.into() });
    }

    fn check(&mut self, good: bool, key: &str, reason: &str) {
        if !good {
            self.add(key, reason);
        }
    }
}

/// Returns all problems of the configuration.
pub(super) fn problems(config: &Config) -> Vec<ConfigProblem> {
    let mut found = Problems(Vec::new());
    node(config, &mut found);
    memberlist::problems(&config.memberlist, &mut found);
    memberlist::durability(config, &mut found);
    memberlist::zone(config, &mut found);
    tls::trust(config, &mut found);
    stores::problems(config, &mut found);
    root::problems(config, &mut found);
    rings::problems(config, &mut found);
    partitions::problems(config, &mut found);
    runtime_config(&config.runtime_config, &mut found);
    migration(config, &mut found);
    propagation(&config.memberlist.propagation_delay_tracker, &mut found);
    http(&config.http, &mut found);
    found.0.extend(self::duplicates::problems(config));
    found.0.extend(self::placeholders::problems(config));
    found.0.extend(self::addresses::problems(config));
    let erased = config.source_warnings.erased.iter();
    found.0.extend(erased.filter(|problem| is_lacking(config, &problem.key)).cloned());
    hide_passwords(config, &mut found);
    found.0
}

/// Removes the password from every address that a problem quotes.
fn hide_passwords(config: &Config, found: &mut Problems) {
    let Config { node, kv, http, memberlist, runtime_config, .. } = config;
    let lists = [&kv.etcd.endpoints, &memberlist.join_members, &memberlist.rejoin_seed_nodes, &runtime_config.file];
    let single = [&node.address, &kv.consul.host, &http.listen, &http.advertise];
    for address in lists.into_iter().flatten().chain(single) {
        let Some((head, _)) = address.rsplit_once('@').filter(|_| hide_password(address) != address.as_str()) else {
            continue;
        };
        // Search for the password rather than for the whole address, because a problem may quote only part of the
        // address, such as its host.
        let credentials = head.split_once("://").map_or(head, |(_, credentials)| credentials);
        let secret = format!("{}@", credentials.split_once(':').map_or(credentials, |(_, password)| password));
        let quoted = format!("{secret:?}");
        for problem in &mut found.0 {
            problem.reason = problem.reason.replace(&quoted[1..quoted.len() - 1], &secret).replace(&secret, "***@");
        }
    }
}

fn node(config: &Config, found: &mut Problems) {
    let node = &config.node;
    found.check(!node.id.is_empty(), "node.id", "is not set; give every node its own name, for example its host name");
    found.check(node.id.len() <= MAX_NAME_BYTES, "node.id", "is longer than 255 bytes");
    for (key, text) in [("node.id", &node.id), ("node.zone", &node.zone)] {
        found.check(!text.chars().any(char::is_control), key, "contains a control character");
    }
    let m = &config.memberlist;
    let (key, name) =
        if m.node_name.is_empty() { ("node.id", &node.id) } else { ("memberlist.node_name", &m.node_name) };
    let ending = if m.randomize_node_name { RANDOM_SUFFIX_LEN } else { 0 };
    found.check(
        name.len() + ending <= MAX_NAME_BYTES || name.len() > MAX_NAME_BYTES,
        key,
        "is longer than 246 bytes; memberlist.randomize_node_name appends 9 bytes, and the limit is 255",
    );
    found.check(m.node_name.len() <= MAX_NAME_BYTES, "memberlist.node_name", "is longer than 255 bytes");
    found.check(node.zone.len() <= MAX_NAME_BYTES, "node.zone", "is longer than 255 bytes");
    let found_at_start = node.address.strip_prefix(':').is_some_and(is_port);
    if !node.address.is_empty() && !found_at_start && !is_host_port(&node.address) {
        found.add("node.address", format!("`{}` is not host:port", node.address));
    }
    if node.observer {
        observer(config, found);
    } else if node.address.is_empty() && config.rings.iter().any(|ring| ring.join) {
        found.add(
            "node.address",
            "is not set, but a ring is joined; set it to the application's host:port, or to :port alone",
        );
    }
    found.check(
        node.instance_interface_names.is_empty() || found_at_start,
        "node.instance_interface_names",
        "is not used, because node.address has a host; write node.address as `:9095`, or remove the interface names",
    );
}

fn observer(config: &Config, found: &mut Problems) {
    let reason = "is true (the default), but joining writes to the store, which node.observer forbids; set join: false";
    for (index, ring) in config.rings.iter().enumerate() {
        found.check(!ring.join, &format!("rings[{index}].join"), reason);
    }
    for (index, ring) in config.partition_rings.iter().enumerate() {
        found.check(!ring.join, &format!("partition_rings[{index}].join"), reason);
        found.check(
            ring.partitions.is_empty(),
            &format!("partition_rings[{index}].partitions"),
            "is set, but a node with node.observer cannot own partitions; remove the list",
        );
    }
}

fn runtime_config(files: &RuntimeConfigFiles, found: &mut Problems) {
    found.check(
        files.file.is_empty() || !files.period.is_zero(),
        "runtime_config.period",
        "must be longer than zero when runtime_config.file is set",
    );
    for (index, file) in files.file.iter().enumerate() {
        if file.contains("://") {
            found.add(
                format!("runtime_config.file[{index}]"),
                "URLs are not supported; mount the configuration as a file",
            );
        }
    }
}

fn migration(config: &Config, found: &mut Problems) {
    let migration = &config.migration;
    found.check(
        !migration.enabled || config.kv.is_multi(),
        "migration.enabled",
        "needs two stores; set kv.store to multi",
    );
    found.check(
        !migration.enabled || config.memberlist.compact_gossip || !config.memberlist.own_types_to_all,
        "migration.enabled",
        "needs nodes to identify themselves as Annulus; enable memberlist.compact_gossip, or disable own_types_to_all",
    );
    let m = &config.memberlist;
    found.check(
        !migration.enabled || (!m.randomize_node_name && (m.node_name.is_empty() || m.node_name == config.node.id)),
        "migration.enabled",
        "needs member names to equal instance IDs; remove memberlist.node_name and randomize_node_name",
    );
    found.check(
        (0.0..=1.0).contains(&migration.shadow_lookups),
        "migration.shadow_lookups",
        "must be between 0 (off) and 1 (every lookup)",
    );
}

fn propagation(tracker: &PropagationTrackerConfig, found: &mut Problems) {
    let interval = tracker.beacon_interval;
    let lifetime = tracker.beacon_lifetime;
    found.check(
        !tracker.enabled || (interval >= Duration::from_millis(100) && lifetime > interval),
        "memberlist.propagation_delay_tracker.beacon_lifetime",
        "must be longer than beacon_interval, which must be at least 100ms",
    );
}

fn http(http: &HttpConfig, found: &mut Problems) {
    let listen = &http.listen;
    if !listen.is_empty() && listen.parse::<SocketAddr>().is_err() {
        found.add(
            "http.listen",
            format!("`{listen}` is not an IP address with a port, such as 127.0.0.1:8080 or [::]:8080"),
        );
    }
    if http.tls_cert_path.is_empty() != http.tls_key_path.is_empty() {
        let (missing, there) = match http.tls_key_path.is_empty() {
            true => ("http.tls_key_path", "http.tls_cert_path"),
            false => ("http.tls_cert_path", "http.tls_key_path"),
        };
        found.add(missing, format!("is not set, but {there} is; set both or neither"));
    }
    let advertise = &http.advertise;
    let url = advertise.split_once("://").filter(|(scheme, _)| ["http", "https"].contains(scheme));
    let valid = |rest: &str| {
        !rest.starts_with('/') && !rest.is_empty() && rest.len() <= 200 && !rest.contains(['?', '#', '@', ' '])
    };
    if !advertise.is_empty() && advertise != "none" && !url.is_some_and(|(_, rest)| valid(rest)) {
        found.add(
            "http.advertise",
            format!("`{advertise}` is neither a URL such as https://ring.example.com/ingester-1, nor `none`"),
        );
    }
    let prefix = http.metrics_prefix.as_bytes();
    let valid = prefix.last().is_none_or(|last| *last == b'_')
        && !prefix.first().is_some_and(u8::is_ascii_digit)
        && prefix.iter().all(|byte| byte.is_ascii_alphanumeric() || *byte == b'_');
    if !valid {
        found.add(
            "http.metrics_prefix",
            format!(
                "`{}` is not a valid metric prefix; it must be a valid metric name that ends with \
                 an underscore, such as cortex_",
                http.metrics_prefix
            ),
        );
    }
    for name in &http.allowed_hosts {
        let bare = name.strip_prefix("*.").unwrap_or(name);
        let valid = !bare.is_empty() && bare.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte));
        if !valid {
            let reason =
                "is not a host name, such as ring.example.com or *.example.com; write it without scheme, port and path";
            found.add("http.allowed_hosts", format!("`{name}` {reason}"));
        }
    }
}

/// Returns `true` for `host:port` with a non-zero port. An IPv6 host must be in brackets.
pub(super) fn is_host_port(text: &str) -> bool {
    text.rsplit_once(':').is_some_and(|(host, port)| is_host(host) && is_port(port))
}

fn is_port(text: &str) -> bool {
    text.parse::<u16>().is_ok_and(|port| port > 0)
}

fn is_host(host: &str) -> bool {
    match host.strip_prefix('[').and_then(|h| h.strip_suffix(']')) {
        Some(v6) => v6.parse::<std::net::Ipv6Addr>().is_ok(),
        None => {
            !host.is_empty() && !host.contains([':', '/', '@', '[', ']']) && host.chars().all(|c| c.is_ascii_graphic())
        }
    }
}
