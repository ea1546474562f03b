//! Looks up the addresses of local network interfaces, for settings that accept an interface name.
//!
//! The standard library cannot list interfaces, so this needs a dependency (feature `interfaces`).

use std::net::IpAddr;

/// A network interface and one of its addresses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Interface {
    pub(crate) name: String,
    pub(crate) address: IpAddr,
}

/// Returns all addresses of all interfaces, or `None` if the feature is disabled or the system call fails.
pub(crate) fn all() -> Option<Vec<Interface>> {
    #[cfg(feature = "interfaces")]
    {
        let found = if_addrs::get_if_addrs().ok()?;
        Some(found.into_iter().map(|one| Interface { address: one.ip(), name: one.name }).collect())
    }
    #[cfg(not(feature = "interfaces"))]
    None
}

/// Returns an address of the first named interface that has one. Prefers IPv6 if `v6` is set, and IPv4 otherwise.
///
/// # Errors
/// Returns a message if the interfaces cannot be listed or none of them has a usable address.
pub(crate) fn address(names: &[String], v6: bool) -> Result<IpAddr, String> {
    let all = all().ok_or(if cfg!(feature = "interfaces") {
        "names interfaces, but the system's interfaces cannot be listed; allow this process to open AF_NETLINK sockets"
    } else {
        "names interfaces, but this program was built without the feature interfaces"
    })?;
    first(names, v6, &all)
}

fn first(names: &[String], v6: bool, all: &[Interface]) -> Result<IpAddr, String> {
    let of = |name: &String| {
        let usable = all.iter().filter(|one| one.name == *name && is_usable(one.address)).map(|one| one.address);
        usable.clone().find(|ip| ip.is_ipv6() == v6).or_else(|| usable.clone().next())
    };
    names.iter().find_map(of).ok_or_else(|| {
        let mut known: Vec<&str> = all.iter().map(|one| one.name.as_str()).collect();
        known.dedup();
        format!("names no interface with an address; this machine has {}", known.join(", "))
    })
}

/// Returns `true` if the address can be advertised. Loopback counts, because it works for nodes on the same machine.
fn is_usable(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => !ip.is_link_local() && !ip.is_unspecified(),
        IpAddr::V6(ip) => !ip.is_unicast_link_local() && !ip.is_unspecified(),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn the_first_interface_with_an_address_gives_it() {
        let one = |name: &str, address: &str| Interface { name: name.to_owned(), address: address.parse().unwrap() };
        let all = [
            one("lo", "127.0.0.1"),
            one("eth0", "fe80::1"),
            one("eth0", "fd00::2"),
            one("eth0", "10.0.0.2"),
            one("tun", "169.254.1.1"),
            one("wg", "fd00::9"),
        ];
        let find = |names: &[&str], v6| {
            first(&names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>(), v6, &all).map(|ip| ip.to_string())
        };
        assert_eq!(find(&["en0", "tun", "eth0", "lo"], false), Ok("10.0.0.2".to_owned()));
        assert_eq!(find(&["eth0"], true), Ok("fd00::2".to_owned()));
        assert_eq!(find(&["wg"], false), Ok("fd00::9".to_owned()), "falls back to IPv6");
        assert_eq!(find(&["lo"], true), Ok("127.0.0.1".to_owned()));
        assert!(find(&["tun", "en0"], false).unwrap_err().contains("lo, eth0, tun, wg"));
    }

    #[cfg(feature = "interfaces")]
    #[test]
    fn system_interfaces_include_loopback() {
        assert!(all().unwrap().iter().any(|one| one.address.is_loopback()));
    }
}
