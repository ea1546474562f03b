//! The network allow-list for members, parsed from `memberlist.cidrs_allowed`.
//!
//! Source: memberlist v0.7.0, config.go, `IPAllowed`.

use std::net::IpAddr;

use ipnet::{IpNet, Ipv4Net};

/// An allow-list of IP networks. The default empty list allows every address, as in memberlist (despite what its
/// documentation says).
///
/// ```
/// # use annulus_core::swim::Networks;
/// // Import `annulus::config::Networks`.
/// let networks = Networks::parse(["10.0.0.0/8", "fd00::/8"])?;
/// assert!(networks.allows("10.1.2.3".parse()?));
/// assert!(networks.allows("::ffff:10.1.2.3".parse()?), "the same address in its IPv6 form");
/// assert!(!networks.allows("192.168.0.1".parse()?));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Networks(Vec<IpNet>);

/// The error returned when a string is not a network in CIDR notation.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("`{text}` is not a network such as 10.0.0.0/8 or fd00::/8")]
pub struct NotANetwork {
    /// The zero-based index of the string in the list.
    pub index: usize,
    /// The invalid string.
    pub text: String,
}

impl Networks {
    /// Parses IPv4 and IPv6 networks in CIDR notation. Host bits are ignored: `10.1.2.3/8` equals `10.0.0.0/8`.
    ///
    /// # Errors
    /// Fails on the first invalid string. The prefix length is required, so write a single address as `10.1.2.3/32`.
    pub fn parse<T: AsRef<str>>(texts: impl IntoIterator<Item = T>) -> Result<Self, NotANetwork> {
        let parse = |(index, text): (usize, T)| match text.as_ref().trim().parse::<IpNet>() {
            Ok(network) => Ok(canonical(network)),
            Err(_) => Err(NotANetwork { index, text: text.as_ref().to_owned() }),
        };
        texts.into_iter().enumerate().map(parse).collect::<Result<_, _>>().map(Self)
    }

    /// Returns `true` if the list is empty, which allows every address.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether `ip` is allowed. IPv4-mapped IPv6 addresses are treated as IPv4.
    #[must_use]
    pub fn allows(&self, ip: IpAddr) -> bool {
        let ip = ip.to_canonical();
        self.0.is_empty() || self.0.iter().any(|network| network.contains(&ip))
    }
}

/// Converts an IPv4-mapped network such as `::ffff:10.0.0.0/104` to `10.0.0.0/8`, the form used for lookups.
fn canonical(network: IpNet) -> IpNet {
    let IpNet::V6(v6) = network else { return network };
    let as_v4 = v6.addr().to_ipv4_mapped().zip(v6.prefix_len().checked_sub(96));
    as_v4.and_then(|(addr, prefix)| Ipv4Net::new(addr, prefix).ok()).map_or(network, IpNet::V4)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn allowed(networks: &[&str], ip: &str) -> bool {
        Networks::parse(networks).unwrap().allows(ip.parse().unwrap())
    }

    #[test]
    fn an_empty_list_allows_everybody() {
        assert!(Networks::default().is_empty());
        assert!(allowed(&[], "192.0.2.1") && allowed(&[], "2001:db8::1"));
    }

    #[test]
    fn the_edges_of_a_network_are_inside_and_their_neighbours_outside() {
        let networks = ["10.1.2.3/16", "192.0.2.7/32", "2001:db8::/33"];
        for inside in ["10.1.0.0", "10.1.255.255", "192.0.2.7", "2001:db8:7fff:ffff::1"] {
            assert!(allowed(&networks, inside), "{inside}");
        }
        for outside in ["10.0.255.255", "10.2.0.0", "192.0.2.6", "192.0.2.8", "2001:db8:8000::", "::1", "127.0.0.1"] {
            assert!(!allowed(&networks, outside), "{outside}");
        }
    }

    #[test]
    fn ipv4_and_ipv4_mapped_addresses_match_the_same_networks() {
        for networks in [["10.0.0.0/8"], ["::ffff:10.0.0.0/104"]] {
            assert!(allowed(&networks, "10.9.9.9") && allowed(&networks, "::ffff:10.9.9.9"), "{networks:?}");
            assert!(!allowed(&networks, "11.0.0.0") && !allowed(&networks, "::ffff:11.0.0.0"), "{networks:?}");
        }
        assert!(!allowed(&["::/0"], "10.0.0.1"), "::/0 does not match IPv4");
    }

    #[test]
    fn invalid_network_error_has_its_index_and_text() {
        for wrong in ["10.0.0.0", "10.0.0.0/33", "fd00::/129", "ten/8", "", "10.0.0/8"] {
            let error = Networks::parse(["10.0.0.0/8", wrong]).unwrap_err();
            assert_eq!((error.index, error.text.as_str()), (1, wrong));
        }
    }
}
