//! Warnings for combinations of settings that are valid but probably unintended.

use annulus_core::ring::tokens::SPREAD_TOKENS;

use crate::config::error::ConfigProblem;
use crate::config::{Config, MemberlistConfig, StoreKind, TlsMode, TokenStrategy, TwoStores};

/// Returns a warning for each such combination.
pub(crate) fn warnings(config: &Config) -> Vec<ConfigProblem> {
    let mut found = Vec::new();
    let mut warn = |key: &str, reason: String| found.push(ConfigProblem { key: key.to_owned(), reason });
    let m = &config.memberlist;
    let port = config.node.address.rsplit_once(':').and_then(|(_, port)| port.parse::<u16>().ok());
    let is_gossip = |port: &u16| *port != 0 && [m.bind_port, m.advertise_port].contains(port);
    if config.runs_gossip()
        && let Some(port) = port.filter(is_gossip)
    {
        warn(
            "node.address",
            format!(
                "has port {port}, which is the gossip port, so requests routed to this instance will fail; use the \
                 application's port"
            ),
        );
    }
    let kept = m.obsolete_entries_timeout;
    let twice = m.settings().push_pull_interval.saturating_mul(2);
    if config.kv.uses_gossip() && !kept.is_zero() && kept < twice {
        warn(
            "memberlist.obsolete_entries_timeout",
            format!(
                "is shorter than two push/pulls ({}), so a node that missed a deletion can restore the key; \
                 increase this setting, or decrease memberlist.pull_push_interval",
                crate::config::format_duration(twice)
            ),
        );
    }
    if config.runs_gossip() {
        tls(m, &mut warn);
    }
    if config.kv.store == StoreKind::InMemory && !m.join_members.is_empty() {
        warn(
            "memberlist.join_members",
            "is not used: with kv.store inmemory the node has a private ring and joins no cluster; set kv.store to \
             memberlist"
                .to_owned(),
        );
    }
    let store = config.kv.store_name();
    if store.is_custom() && config.kv.multi != TwoStores::default() {
        let reason = format!("is not used: kv.store is {store}; set it to multi, or call KvConfig::set_multi");
        warn("kv.multi", reason);
    }
    let routing = &m.zone_aware_routing;
    if let Some(place) = routing.place(&config.node.zone) {
        if !config.node.zone.is_empty() && place.zone != config.node.zone {
            warn(
                "memberlist.zone_aware_routing.instance_availability_zone",
                format!(
                    "is {:?}, but node.zone is {:?}; leave it empty to use node.zone",
                    place.zone, config.node.zone
                ),
            );
        }
        if !config.runs_gossip() {
            let reason = "is not used: this node does not gossip, because none of its stores is memberlist".to_owned();
            warn("memberlist.zone_aware_routing.enabled", reason);
        }
    }
    for (index, ring) in config.rings.iter().enumerate().filter(|(_, ring)| ring.join) {
        let even = SPREAD_TOKENS as u32;
        if ring.token_generation_strategy == TokenStrategy::SpreadMinimizing && ring.num_tokens < even {
            warn(
                &format!("rings[{index}].num_tokens"),
                format!(
                    "is {}, but spread-minimizing gives even shares only with {even} tokens, as in dskit; use {even}, \
                     or the balanced strategy",
                    ring.num_tokens
                ),
            );
        }
    }
    found
}

/// Warns if the node has gossip keys, but still accepts gossip that is not encrypted.
pub(crate) fn unfinished_encryption(config: &Config) -> Option<ConfigProblem> {
    let m = &config.memberlist;
    if !config.runs_gossip() || m.encryption_keys.is_empty() || m.gossip_verify_incoming {
        return None;
    }
    let reason = if m.gossip_verify_outgoing {
        "is false, so a peer without the key can change the ring and the values. Remove this setting once every node \
         encrypts its gossip"
    } else {
        "is false, and so is gossip_verify_outgoing. Gossip is not encrypted, and a peer without the key can join. \
         Once every node has the key, remove gossip_verify_outgoing on all nodes, and then this setting"
    };
    Some(ConfigProblem { key: "memberlist.gossip_verify_incoming".to_owned(), reason: reason.to_owned() })
}

/// Warns about settings that weaken TLS.
fn tls(m: &MemberlistConfig, warn: &mut impl FnMut(&str, String)) {
    if !m.tls_enabled {
        return;
    }
    if m.tls_mode != TlsMode::Require {
        let sent = if m.tls_mode == TlsMode::Allow { "in both directions" } else { "from peers" };
        warn(
            "memberlist.tls_mode",
            format!(
                "allows gossip without TLS {sent}, so anyone who can reach the port can join and change the ring. \
                 Use this setting only during a rollout, and remove it once every node sends TLS"
            ),
        );
    }
    if m.tls_insecure_skip_verify {
        warn(
            "memberlist.tls_insecure_skip_verify",
            "accepts peers with any certificate or none, so anyone who can reach the port can join and change the \
             ring; set memberlist.tls_ca_path instead"
                .to_owned(),
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(change: impl FnOnce(&mut Config)) -> Vec<String> {
        let mut config = Config::default();
        config.node.address = "10.0.0.1:9095".to_owned();
        config.memberlist.join_members = vec!["10.0.0.2:7946".to_owned()];
        config.kv.store = StoreKind::Memberlist;
        change(&mut config);
        warnings(&config).into_iter().map(|problem| problem.key).collect()
    }

    #[test]
    fn an_address_with_the_port_of_gossip_is_warned_of() {
        assert!(keys(|_| ()).is_empty());
        assert_eq!(keys(|config| config.node.address = "10.0.0.1:7946".to_owned()), ["node.address"]);
        let advertised = |config: &mut Config| {
            config.memberlist.advertise_port = 9095;
        };
        assert_eq!(keys(advertised), ["node.address"]);
        let without_gossip = |config: &mut Config| {
            config.node.address = "10.0.0.1:7946".to_owned();
            config.kv.store = StoreKind::Consul;
        };
        assert!(keys(without_gossip).is_empty());
    }

    #[test]
    fn conflicting_node_and_gossip_zones_produce_a_warning() {
        let zones = |node: &'static str, gossip: &'static str| {
            keys(move |config| {
                config.node.zone = node.to_owned();
                config.memberlist.zone_aware_routing.enabled = true;
                config.memberlist.zone_aware_routing.instance_availability_zone = gossip.to_owned();
            })
        };
        assert!(zones("a", "").is_empty() && zones("", "a").is_empty() && zones("a", "a").is_empty());
        assert_eq!(zones("a", "b"), ["memberlist.zone_aware_routing.instance_availability_zone"]);
    }

    #[test]
    fn settings_that_weaken_tls_produce_a_warning() {
        let with = |change: fn(&mut MemberlistConfig)| {
            keys(|config| {
                config.memberlist.tls_enabled = true;
                config.memberlist.tls_ca_path = "ca.pem".to_owned();
                change(&mut config.memberlist);
            })
        };
        assert!(with(|_| ()).is_empty());
        assert_eq!(with(|m| m.tls_mode = TlsMode::Prefer), ["memberlist.tls_mode"]);
        assert_eq!(with(|m| m.tls_insecure_skip_verify = true), ["memberlist.tls_insecure_skip_verify"]);
    }

    #[test]
    fn seeds_without_a_gossip_store_produce_a_warning() {
        assert_eq!(keys(|config| config.kv.store = StoreKind::InMemory), ["memberlist.join_members"]);
    }
}
