//! Determines the addresses that this node advertises for gossip and for its ring instance.

use std::collections::BTreeSet;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::time::Duration;

use annulus_core::backoff::Backoff;

use super::error::StartError;
use crate::config::validate::addresses;
use crate::config::{Config, interfaces};

/// Maximum wait for a host name to resolve. A pod's name appears in DNS some time after the pod starts.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(30);
const MIN_BACKOFF: Duration = Duration::from_millis(250);
const MAX_BACKOFF: Duration = Duration::from_secs(5);

/// Replaces a host name in `memberlist.advertise_addr` with its address and returns the name. Does nothing if the
/// setting is not a name or the node does not gossip.
pub(crate) async fn resolve_advertise_addr(config: &mut Config) -> Result<Option<String>, StartError> {
    let named = config.memberlist.advertise_addr.clone();
    if named.is_empty() || named.parse::<IpAddr>().is_ok() || !config.runs_gossip() {
        return Ok(None);
    }
    let v6 = config.memberlist.bind_addresses().first().is_some_and(IpAddr::is_ipv6);
    let mut backoff = Backoff::new(MIN_BACKOFF, MAX_BACKOFF);
    let end = tokio::time::Instant::now() + RESOLVE_TIMEOUT;
    loop {
        let found = tokio::net::lookup_host((named.as_str(), 0)).await;
        let reason = match found.map(|found| found.map(|address| address.ip()).collect::<Vec<_>>()) {
            Ok(found) => {
                if let Some(ip) = found.iter().find(|ip| ip.is_ipv6() == v6).or(found.first()) {
                    if let Some(reason) = addresses::undialable(*ip) {
                        let reason = format!("{named:?} resolves to {ip}, which {reason}");
                        return Err(StartError::config("memberlist.advertise_addr", reason));
                    }
                    tracing::info!(name = named, address = %ip,
                        "resolved memberlist.advertise_addr; advertising this address");
                    config.memberlist.advertise_addr = ip.to_string();
                    return Ok(Some(named));
                }
                "the name has no address".to_owned()
            }
            Err(error) => error.to_string(),
        };
        let pause = backoff.next_delay();
        if tokio::time::Instant::now() + pause > end {
            let reason = format!("{named:?} could not be resolved within {} s: {reason}", RESOLVE_TIMEOUT.as_secs());
            return Err(StartError::config("memberlist.advertise_addr", reason));
        }
        tokio::time::sleep(pause).await;
    }
}

/// Returns the gossip address to advertise. In order of preference, this is the configured address, the bound address,
/// or an address detected on this host.
pub(in crate::actors) fn advertised(config: &Config, bound: SocketAddr) -> Result<SocketAddr, StartError> {
    let memberlist = &config.memberlist;
    let port = if memberlist.advertise_port == 0 { bound.port() } else { memberlist.advertise_port };
    if !memberlist.advertise_addr.is_empty() {
        let ip: IpAddr = memberlist.advertise_addr.parse().map_err(|_| {
            let reason = format!(
                "{:?} is a host name, which only Node::start resolves; use an IP address",
                memberlist.advertise_addr
            );
            StartError::config("memberlist.advertise_addr", reason)
        })?;
        return Ok(SocketAddr::new(ip, port));
    }
    if !bound.ip().is_unspecified() {
        return Ok(SocketAddr::new(bound.ip(), port));
    }
    let ip = detect_gossip_ip(bound.is_ipv6(), &memberlist.bind_addresses(), own_ip)
        .map_err(|reason| StartError::config("memberlist.bind_addr", reason))?;
    Ok(SocketAddr::new(ip, port))
}

/// Returns the address to advertise if the first of the addresses in `bound` is unspecified. `v6` is its IP version. A
/// machine without an address of that version uses the other one, if the node listens there.
fn detect_gossip_ip(
    v6: bool,
    bound: &[IpAddr],
    own_ip: impl Fn(bool) -> Result<IpAddr, Undetected>,
) -> Result<IpAddr, String> {
    let why = match own_ip(v6) {
        Ok(ip) => return Ok(ip),
        Err(why) => why,
    };
    let other = own_ip(!v6);
    if why.has_candidates() || other.as_ref().is_err_and(|other| !other.has_candidates()) {
        return Err(format!("is unspecified, and {why}; set memberlist.advertise_addr"));
    }
    match bound.iter().find(|ip| ip.is_ipv6() != v6) {
        Some(ip) if ip.is_unspecified() => {
            other.map_err(|why| format!("is unspecified, and {why}; set memberlist.advertise_addr"))
        }
        Some(ip) => Ok(*ip),
        None => Err(format!(
            "listens only on {}, but other hosts can reach this machine only over {}; set it to \"{}\"",
            ip_version(v6),
            ip_version(!v6),
            if v6 { "0.0.0.0" } else { "::" }
        )),
    }
}

/// Returns the full address of this node's instance if `node.address` has only a port. `gossip` is the advertised
/// gossip address.
pub(super) fn instance_address(config: &Config, gossip: Option<SocketAddr>) -> Result<Option<String>, StartError> {
    let node = &config.node;
    let Some(port) = node.address.strip_prefix(':').and_then(|port| port.parse().ok()) else { return Ok(None) };
    let names = &node.instance_interface_names;
    let v6 = node.instance_enable_ipv6;
    let ip = match gossip {
        _ if !names.is_empty() => interfaces::address(names, v6)
            .map_err(|reason| StartError::config("node.instance_interface_names", reason))?,
        Some(gossip) if gossip.is_ipv6() || !v6 => gossip.ip(),
        _ => own_ip(v6).map_err(|why| {
            let or_switch = match own_ip(!v6) {
                Ok(ip) => format!(", or set node.instance_enable_ipv6 to {} to use {ip}", !v6),
                Err(_) => String::new(),
            };
            StartError::config("node.address", format!("has no host, and {why}; set it to host:port{or_switch}"))
        })?,
    };
    Ok(Some(SocketAddr::new(ip, port).to_string()))
}

/// The error for a machine that has no default route of an IP version, and not exactly one address to use.
#[derive(Debug, PartialEq, Eq)]
struct Undetected {
    v6: bool,
    candidates: Vec<IpAddr>,
}

impl Undetected {
    fn has_candidates(&self) -> bool {
        !self.candidates.is_empty()
    }
}

impl fmt::Display for Undetected {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let version = ip_version(self.v6);
        write!(f, "this machine's {version} address cannot be detected: it has no default route for {version}, and ")?;
        if !self.has_candidates() {
            return write!(f, "its interfaces have no {version} address that other hosts could reach");
        }
        let several: Vec<String> = self.candidates.iter().map(IpAddr::to_string).collect();
        write!(f, "its interfaces have several candidates ({})", several.join(", "))
    }
}

const fn ip_version(v6: bool) -> &'static str {
    if v6 { "IPv6" } else { "IPv4" }
}

/// Returns the source address of the default route, or else this machine's only reachable address.
fn own_ip(v6: bool) -> Result<IpAddr, Undetected> {
    outgoing_address(v6).map_or_else(|| only_address(v6, &interface_addresses(v6)), Ok)
}

/// Returns the address of the interface that the default route uses. Connecting a UDP socket sends nothing.
fn outgoing_address(v6: bool) -> Option<IpAddr> {
    let (any, target) = if v6 { ("[::]:0", "[2001:db8::1]:9") } else { ("0.0.0.0:0", "192.0.2.1:9") };
    let socket = UdpSocket::bind(any).ok()?;
    socket.connect(target).ok()?;
    socket.local_addr().ok().map(|address| address.ip())
}

/// Picks an address when there is no default route. Prefers private addresses to public ones, and fails unless there is
/// exactly one candidate. A host on an internal network has just one, and so needs no configuration.
fn only_address(v6: bool, all: &BTreeSet<IpAddr>) -> Result<IpAddr, Undetected> {
    let private: Vec<IpAddr> = all.iter().copied().filter(|ip| is_private(*ip)).collect();
    let public = || all.iter().copied().filter(|ip| is_reachable(*ip) && !is_private(*ip)).collect();
    let candidates: Vec<IpAddr> = if private.is_empty() { public() } else { private };
    match candidates.as_slice() {
        [only] => Ok(*only),
        _ => Err(Undetected { v6, candidates }),
    }
}

/// Returns whether the address is of a kind that other hosts could reach.
fn is_reachable(ip: IpAddr) -> bool {
    let link_local = match ip {
        IpAddr::V4(ip) => ip.is_link_local() || ip.is_broadcast(),
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    };
    !(ip.is_loopback() || ip.is_unspecified() || ip.is_multicast() || link_local)
}

/// Returns whether the address is private according to RFC 1918, RFC 6598 or RFC 4193.
fn is_private(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => ip.is_private() || (ip.octets()[0] == 100 && ip.octets()[1] & 0xc0 == 64),
        IpAddr::V6(ip) => ip.is_unique_local(),
    }
}

/// Returns the addresses of this machine's interfaces. Without the `interfaces` feature, reads them from Linux's
/// `/proc`, which needs no unsafe code.
fn interface_addresses(v6: bool) -> BTreeSet<IpAddr> {
    if let Some(all) = interfaces::all() {
        return all.into_iter().map(|one| one.address).filter(|ip| ip.is_ipv6() == v6).collect();
    }
    let read = |path| std::fs::read_to_string(path).unwrap_or_default();
    if v6 { inet6_addresses(&read("/proc/net/if_inet6")) } else { local_addresses(&read("/proc/net/fib_trie")) }
}

/// Parses the local addresses from `/proc/net/fib_trie`: those followed by a line `/32 host LOCAL`.
fn local_addresses(trie: &str) -> BTreeSet<IpAddr> {
    let mut found = BTreeSet::new();
    let mut last = None;
    for line in trie.lines().map(str::trim) {
        if let Some(address) = line.strip_prefix("|-- ") {
            last = address.parse::<Ipv4Addr>().ok();
        } else if line == "/32 host LOCAL" {
            found.extend(last.map(IpAddr::V4));
        }
    }
    found
}

/// Parses the addresses from `/proc/net/if_inet6`: 32 hexadecimal digits at the start of each line.
fn inet6_addresses(table: &str) -> BTreeSet<IpAddr> {
    let address = |line: &str| u128::from_str_radix(line.split_whitespace().next()?, 16).ok();
    table.lines().filter_map(address).map(|bits| IpAddr::V6(Ipv6Addr::from_bits(bits))).collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    /// The routing table of a container on an internal network without a default route.
    const TRIE: &str = "Main:
  +-- 0.0.0.0/0 3 0 5
     +-- 172.30.0.0/16 2 0 2
        |-- 172.30.0.0
           /16 link UNICAST
Local:
  +-- 0.0.0.0/0 3 0 5
     +-- 127.0.0.0/8 2 0 2
        +-- 127.0.0.0/31 1 0 0
           |-- 127.0.0.0
              /8 host LOCAL
           |-- 127.0.0.1
              /32 host LOCAL
        |-- 127.255.255.255
           /32 link BROADCAST
     +-- 172.30.0.0/16 2 0 2
        +-- 172.30.0.0/30 2 0 2
           |-- 172.30.0.0
              /16 link UNICAST
           |-- 172.30.0.2
              /32 host LOCAL
        |-- 172.30.255.255
           /32 link BROADCAST
";

    fn ips(list: &[&str]) -> BTreeSet<IpAddr> {
        list.iter().map(|ip| ip.parse().unwrap()).collect()
    }

    #[test]
    fn the_addresses_of_the_interfaces_are_found() {
        assert_eq!(local_addresses(TRIE), ips(&["127.0.0.1", "172.30.0.2"]));
        let table = "00000000000000000000000000000001 01 80 10 80       lo\n\
                     fd000000000000000000000000000002 02 40 00 80     eth0\n\
                     fe80000000000000aabbccfffeddeeff 02 40 20 80     eth0\nnonsense\n";
        assert_eq!(inet6_addresses(table), ips(&["::1", "fd00::2", "fe80::aabb:ccff:fedd:eeff"]));
        assert!(local_addresses("").is_empty() && inet6_addresses("").is_empty());
    }

    #[test]
    fn instance_address_without_a_host_uses_the_gossip_ip_unless_an_interface_is_named() {
        let of = |change: &dyn Fn(&mut Config)| {
            let mut config = Config::default();
            config.node.address = ":9095".to_owned();
            change(&mut config);
            instance_address(&config, Some("10.0.0.7:7946".parse().unwrap())).map_err(|error| error.to_string())
        };
        assert_eq!(of(&|_| ()), Ok(Some("10.0.0.7:9095".to_owned())));
        assert_eq!(of(&|config| config.node.address = "a:1".to_owned()), Ok(None));
        let unknown = of(&|config| config.node.instance_interface_names = vec!["nonesuch".to_owned()]);
        assert!(unknown.unwrap_err().contains("node.instance_interface_names"));
        #[cfg(all(feature = "interfaces", target_os = "linux"))]
        {
            let loopback = of(&|config| config.node.instance_interface_names = vec!["lo".to_owned()]);
            assert_eq!(loopback, Ok(Some("127.0.0.1:9095".to_owned())));
        }
    }

    #[tokio::test]
    async fn a_host_name_is_looked_up_once_and_an_address_never() {
        let mut config = Config::default();
        config.memberlist.advertise_addr = "localhost".to_owned();
        assert_eq!(resolve_advertise_addr(&mut config).await.unwrap().as_deref(), Some("localhost"));
        assert_eq!(config.memberlist.advertise_addr, "127.0.0.1");
        assert_eq!(resolve_advertise_addr(&mut config).await.unwrap(), None);
    }

    #[test]
    fn an_ipv6_only_machine_advertises_its_address_if_it_listens_there_and_otherwise_names_the_remedy() {
        let detect = |bound: &[&str], addresses: &[&str]| {
            let bound: Vec<IpAddr> = bound.iter().map(|ip| ip.parse().unwrap()).collect();
            let own_ip = |v6| only_address(v6, &ips(addresses).into_iter().filter(|ip| ip.is_ipv6() == v6).collect());
            detect_gossip_ip(bound[0].is_ipv6(), &bound, own_ip).map_or_else(|reason| reason, |ip| ip.to_string())
        };
        for addresses in [&["127.0.0.1", "fd00::2"][..], &["fd00::2", "fd00::3"]] {
            let reason = detect(&["0.0.0.0"], addresses);
            assert!(reason.ends_with(r#"only over IPv6; set it to "::""#), "{reason}");
        }
        assert!(detect(&["::"], &["10.0.0.1"]).ends_with(r#"only over IPv4; set it to "0.0.0.0""#));
        assert_eq!(detect(&["0.0.0.0", "::"], &["fd00::2"]), "fd00::2");
        assert_eq!(detect(&["0.0.0.0", "fd00::3"], &["fd00::2", "fd00::3"]), "fd00::3");
        assert_eq!(detect(&["0.0.0.0", "::"], &["10.0.0.1", "fd00::2"]), "10.0.0.1");
        for addresses in [&["10.0.0.1", "10.0.0.2", "fd00::2"][..], &["127.0.0.1"]] {
            assert!(detect(&["0.0.0.0"], addresses).ends_with("set memberlist.advertise_addr"));
        }
    }

    #[test]
    fn sole_private_address_is_chosen_and_multiple_candidates_are_listed_in_the_error() {
        let only = |list: &[&str]| only_address(false, &ips(list)).map_err(|why| why.to_string());
        assert_eq!(only(&["127.0.0.1", "172.30.0.2"]), Ok("172.30.0.2".parse().unwrap()));
        assert_eq!(only(&["10.0.0.1", "203.0.113.9"]), Ok("10.0.0.1".parse().unwrap()), "as memberlist does");
        assert_eq!(only(&["::1", "fe80::1", "fd00::2"]), Ok("fd00::2".parse().unwrap()));
        assert_eq!(only(&["127.0.0.1", "203.0.113.9"]), Ok("203.0.113.9".parse().unwrap()));
        let several = only(&["127.0.0.1", "10.0.0.1", "100.64.0.1"]).unwrap_err();
        assert!(several.contains("10.0.0.1, 100.64.0.1"), "{several}");
        let none = only(&["127.0.0.1", "169.254.3.4"]).unwrap_err();
        assert!(none.contains("no IPv4 address that other hosts could reach"), "{none}");
    }
}
