//! Checks the addresses that peers will dial. `0.0.0.0`, multicast addresses and IPv6 link-local addresses without a
//! zone are unreachable.
//!
//! A node that advertises such an address sees its peers as alive, while they all see it as dead. A loopback address is
//! valid for several nodes on one machine, so it only causes a warning, and only if peers may be on other machines.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use crate::config::error::ConfigProblem;
use crate::config::store_address::StoreAddress;
use crate::config::{Config, StoreKind, StoreName, TransportKind};

/// Returns the reason why this address can never be dialled, if there is one.
pub(crate) fn undialable(ip: IpAddr) -> Option<&'static str> {
    match ip.to_canonical() {
        // All of 0.0.0.0/8 is "this network".
        IpAddr::V4(v4) if v4.octets()[0] == 0 => Some("is not a host address; use an address that can be dialled"),
        IpAddr::V6(v6) if v6.is_unspecified() => Some("is not a host address; use an address that can be dialled"),
        ip if ip.is_multicast() => Some("is a multicast address; use the address of a single host"),
        IpAddr::V4(Ipv4Addr::BROADCAST) => Some("is the broadcast address; use the address of a single host"),
        IpAddr::V6(v6) if v6.is_unicast_link_local() => {
            Some("is a link-local address, which is only valid on one link; use a routable address")
        }
        _ => None,
    }
}

/// Returns the reason why the host of a `host:port` cannot be dialled, if there is one.
pub(crate) fn undialable_host(host_port: &str) -> Option<String> {
    let (host, _) = host_port.rsplit_once(':')?;
    undialable_name(host)
}

/// Returns the reason why a host cannot be dialled: it is a malformed or an unreachable IP address.
pub(crate) fn undialable_name(host: &str) -> Option<String> {
    if let Some(ip) = literal(host) {
        return undialable(ip).map(|reason| format!("`{ip}` {reason}"));
    }
    // `127.1`, `0` and `10.0.0.256` are not host names. Some resolvers read them as addresses, in inconsistent ways.
    let last = host.trim_end_matches('.').rsplit('.').next().unwrap_or_default();
    let number = |text: &str| !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit());
    let hexadecimal = last.strip_prefix("0x").is_some_and(|rest| rest.bytes().all(|b| b.is_ascii_hexdigit()));
    (number(last) || hexadecimal)
        .then(|| format!("`{host}` is neither a host name nor an IP address; an IPv4 address needs all four numbers"))
}

/// Parses a host as an IP address, with or without brackets.
pub(crate) fn literal(host: &str) -> Option<IpAddr> {
    host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host).parse().ok()
}

/// Returns `true` if the host is a loopback address or name.
pub(in crate::config) fn is_loopback(host: &str) -> bool {
    let name = host.trim_end_matches('.').to_ascii_lowercase();
    literal(host).is_some_and(|ip| ip.to_canonical().is_loopback())
        || ["localhost", "localhost.localdomain", "ip6-localhost", "ip6-loopback"].contains(&name.as_str())
        || name.ends_with(".localhost")
}

/// Returns a problem for each address that cannot be dialled or bound.
pub(crate) fn problems(config: &Config) -> Vec<ConfigProblem> {
    let mut found = Vec::new();
    let mut refuse = |key: String, reason: String| found.push(ConfigProblem { key, reason });
    // Skip an address that has only a port, because its host is filled in at startup.
    if let Some(reason) = undialable_host(&config.node.address).filter(|_| !config.node.address.starts_with(':')) {
        refuse("node.address".to_owned(), reason);
    }
    let m = &config.memberlist;
    if let Ok(ip) = m.advertise_addr.parse::<IpAddr>() {
        if let Some(reason) = undialable(ip) {
            refuse("memberlist.advertise_addr".to_owned(), format!("`{ip}` {reason}"));
        } else if ip.to_canonical() != ip {
            let canonical = ip.to_canonical();
            refuse(
                "memberlist.advertise_addr".to_owned(),
                format!("`{ip}` is an IPv4-mapped address; write {canonical}"),
            );
        }
    } else if let Some(reason) = undialable_name(&m.advertise_addr).filter(|_| !m.advertise_addr.is_empty()) {
        refuse("memberlist.advertise_addr".to_owned(), reason);
    }
    for (index, ip) in m.bind_addr.iter().enumerate() {
        if let Some(reason) = unbindable(*ip, 0) {
            refuse(format!("memberlist.bind_addr[{index}]"), format!("`{ip}` {reason}"));
        }
    }
    if let Some(listen) = config.http.listen_address() {
        let scope = if let SocketAddr::V6(v6) = listen { v6.scope_id() } else { 0 };
        // Unlike the gossip socket, the HTTP listener accepts IPv4-mapped IPv6 addresses.
        let reason = unbindable(listen.ip(), scope).filter(|_| listen.ip().to_canonical() == listen.ip());
        if let Some(reason) = reason {
            refuse("http.listen".to_owned(), format!("`{}` {reason}", listen.ip()));
        }
    }
    for (key, seed) in seeds(config) {
        if let Some(reason) = seed_host(seed).and_then(undialable_name) {
            refuse(key, reason);
        }
    }
    let stores = config.kv.names();
    if stores.contains(&StoreName::CONSUL)
        && let Ok(address) = StoreAddress::consul(&config.kv.consul.host)
        && let Some(reason) = undialable_host(&address.host_port)
    {
        refuse("kv.consul.host".to_owned(), reason);
    }
    if stores.contains(&StoreName::ETCD) {
        for (index, endpoint) in config.kv.etcd.endpoints.iter().enumerate() {
            if let Some(reason) = StoreAddress::etcd(endpoint).ok().and_then(|it| undialable_host(&it.host_port)) {
                refuse(format!("kv.etcd.endpoints[{index}]"), reason);
            }
        }
    }
    found
}

/// Returns the reason why this address cannot be bound. The operating system would only report "invalid argument".
fn unbindable(ip: IpAddr, scope: u32) -> Option<&'static str> {
    match ip {
        ip if ip.is_multicast() => Some("is a multicast address; use an address of this machine"),
        IpAddr::V4(Ipv4Addr::BROADCAST) => Some("is the broadcast address; use an address of this machine"),
        IpAddr::V6(v6) if v6.is_unicast_link_local() && scope == 0 => {
            Some("is a link-local address and cannot be bound without a zone ID; use another address of this machine")
        }
        IpAddr::V6(v6) if v6.to_ipv4_mapped().is_some() => {
            Some("is an IPv4-mapped address; write it in the form 10.0.0.1")
        }
        _ => None,
    }
}

/// Returns a warning for each address that is valid but probably unintended.
pub(crate) fn warnings(config: &Config) -> Vec<ConfigProblem> {
    let mut found = Vec::new();
    let mut warn = |key: String, reason: String| found.push(ConfigProblem { key, reason });
    let m = &config.memberlist;
    let gossip = config.runs_gossip();
    let alone = is_on_one_machine(config);
    let host = config.node.address.rsplit_once(':').map_or("", |(host, _)| host);
    if config.rings.iter().any(|ring| ring.join) {
        if is_loopback(host) && !alone {
            warn(
                "node.address".to_owned(),
                format!(
                    "`{host}` is a loopback address, so instances on other machines would connect to themselves; use \
                     an address that they can reach"
                ),
            );
        }
        if let Some(ip) = literal(host).filter(|ip| is_v4_link_local(*ip)) {
            warn(
                "node.address".to_owned(),
                format!("`{ip}` is a link-local address: only machines on the same link can reach it"),
            );
        }
    }
    if !gossip {
        return found;
    }
    let advertised = m.advertise_addr.parse::<IpAddr>().ok();
    match advertised {
        Some(ip) if ip.is_loopback() && !alone => warn(
            "memberlist.advertise_addr".to_owned(),
            format!(
                "`{ip}` is a loopback address, so members on other machines will see this node as dead; use an address \
                 that they can reach"
            ),
        ),
        None if m.advertise_addr.is_empty() && is_bound_to_loopback(config) && !alone => warn(
            "memberlist.bind_addr".to_owned(),
            "has only loopback addresses, so members on other machines will see this node as dead; bind an address \
             that they can reach"
                .to_owned(),
        ),
        Some(ip) if is_v4_link_local(ip) => warn(
            "memberlist.advertise_addr".to_owned(),
            format!("`{ip}` is a link-local address: only machines on the same link can reach it"),
        ),
        Some(ip) if m.bind_addresses().iter().all(|bound| bound.is_ipv4() != ip.is_ipv4()) => warn(
            "memberlist.advertise_addr".to_owned(),
            format!(
                "`{ip}` is in an address family that memberlist.bind_addr does not listen on, so peers cannot \
                 connect; add \"{}\" to memberlist.bind_addr",
                if ip.is_ipv4() { "0.0.0.0" } else { "::" }
            ),
        ),
        Some(ip) if !ip.is_loopback() && m.transport == TransportKind::Udp && sends_from_loopback(config, ip) => warn(
            "memberlist.bind_addr".to_owned(),
            format!(
                "has only loopback addresses in the family of the advertised address `{ip}`, so this node cannot send \
                 packets to other machines; add an address that they can reach"
            ),
        ),
        _ => {}
    }
    for (key, seed) in seeds(config) {
        if let Some(reason) = mistyped_seed(seed) {
            warn(key, reason);
        }
    }
    for (index, seed) in m.join_members.iter().enumerate() {
        let name = seed.starts_with("dnssrv") || seed.contains("]:") || seed.parse::<SocketAddr>().is_ok();
        let address = literal(seed).is_some();
        let host_alone = !name && !seed.contains(':') && m.bind_port != DEFAULT_PORT && m.bind_port != 0;
        if address || host_alone {
            let written = literal(seed).filter(IpAddr::is_ipv6).map_or(seed.clone(), |ip| format!("[{ip}]"));
            warn(
                format!("memberlist.join_members[{index}]"),
                format!(
                    "`{seed}` has no port, so {DEFAULT_PORT} is dialled; write `{written}:{DEFAULT_PORT}` or the \
                     intended port"
                ),
            );
        }
    }
    found
}

/// Returns a warning if `node.instance_interface_names` has yielded a loopback address. The node must have completed
/// `node.address`.
pub(crate) fn interface_warning(config: &Config) -> Option<ConfigProblem> {
    let node = &config.node;
    let (host, _) = node.address.rsplit_once(':')?;
    let is_registered = !node.instance_interface_names.is_empty() && config.rings.iter().any(|ring| ring.join);
    (is_registered && is_loopback(host) && !is_on_one_machine(config)).then(|| ConfigProblem {
        key: "node.instance_interface_names".to_owned(),
        reason: format!(
            "yields the loopback address `{host}` on this machine, so instances on other machines would connect to \
             themselves; put an interface that they can reach first"
        ),
    })
}

/// Returns `true` if no peer is expected on another machine.
fn is_on_one_machine(config: &Config) -> bool {
    if !config.runs_gossip() {
        return config.kv.store == StoreKind::InMemory;
    }
    let mut seed_hosts = config.memberlist.join_members.iter().filter_map(|seed| seed_host(seed));
    is_bound_to_loopback(config) && seed_hosts.all(is_loopback)
}

fn is_bound_to_loopback(config: &Config) -> bool {
    config.memberlist.bind_addresses().iter().all(|ip| ip.to_canonical().is_loopback())
}

/// Returns `true` if packets to the address family of `ip` leave from a loopback address.
fn sends_from_loopback(config: &Config, ip: IpAddr) -> bool {
    let bound = config.memberlist.bind_addresses();
    bound.iter().find(|bound| bound.is_ipv4() == ip.is_ipv4()).is_some_and(IpAddr::is_loopback)
}

/// memberlist's default port, used for seeds without a port.
const DEFAULT_PORT: u16 = 7946;

/// Returns each seed with its configuration key.
fn seeds(config: &Config) -> impl Iterator<Item = (String, &str)> {
    let memberlist = &config.memberlist;
    let lists = [("join_members", &memberlist.join_members), ("rejoin_seed_nodes", &memberlist.rejoin_seed_nodes)];
    lists.into_iter().flat_map(|(key, seeds)| {
        seeds.iter().enumerate().map(move |(index, seed)| (format!("memberlist.{key}[{index}]"), seed.as_str()))
    })
}

/// Returns the slip in a seed whose name has a character that no host name has.
fn mistyped_seed(seed: &str) -> Option<String> {
    let name = ["dns+", "dnssrv+", "dnssrvnoa+"].into_iter().find_map(|prefix| seed.strip_prefix(prefix));
    let is_allowed = |character: char| character.is_ascii_alphanumeric() || "-_.:[]".contains(character);
    let advice = match name.unwrap_or(seed).chars().find(|character| !is_allowed(*character))? {
        '+' => "use at most one prefix, which must be dns+, dnssrv+ or dnssrvnoa+".to_owned(),
        ',' | ';' => "write each seed as a separate item of the list".to_owned(),
        other => format!("a host name cannot contain `{other}`"),
    };
    Some(format!("`{seed}` will not resolve; {advice}"))
}

/// Returns the host of a `join_members` item, or `None` for an SRV name.
fn seed_host(seed: &str) -> Option<&str> {
    if seed.starts_with("dnssrv+") || seed.starts_with("dnssrvnoa+") {
        return None;
    }
    let seed = seed.strip_prefix("dns+").unwrap_or(seed);
    if literal(seed).is_some() {
        return Some(seed);
    }
    Some(seed.rsplit_once(':').map_or(seed, |(host, _)| host))
}

fn is_v4_link_local(ip: IpAddr) -> bool {
    matches!(ip.to_canonical(), IpAddr::V4(v4) if v4.is_link_local())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the keys with a warning if both lists of seeds have this second item.
    fn keys(seed: &str) -> Vec<String> {
        let mut config = Config::default();
        config.node.address = "10.0.0.1:9095".to_owned();
        config.kv.store = StoreKind::Memberlist;
        config.memberlist.join_members = vec!["dns+ring-0.local:7946".to_owned(), seed.to_owned()];
        config.memberlist.rejoin_seed_nodes = config.memberlist.join_members.clone();
        warnings(&config).into_iter().map(|problem| problem.key).collect()
    }

    #[test]
    fn mistyped_seeds_produce_a_warning() {
        for seed in ["DNS+ring:7946", "dnssvr+_gossip._tcp.ring", "dnssrv+dns+ring", "a,b:7946", "ring*:7946"] {
            assert_eq!(keys(seed), ["memberlist.join_members[1]", "memberlist.rejoin_seed_nodes[1]"], "{seed}");
        }
        for seed in ["dnssrvnoa+_gossip._tcp.ring.", "[fd00::2]:7946", "my_host"] {
            assert!(keys(seed).is_empty(), "{seed}");
        }
    }
}
