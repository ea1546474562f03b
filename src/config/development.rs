//! Development mode: a node that no other host can reach.
//!
//! Such a node needs no gossip key or label, accepts writes without a disk, and founds replicated rows by itself.

use std::net::IpAddr;

use super::Config;
use super::validate::addresses::is_loopback;

impl Config {
    /// Returns `true` if the node gossips only on loopback, as in `annulus dev`, or on a simulated network, as in
    /// `testing::Cluster`.
    ///
    /// The application chooses the addresses of message ports, so code that opens one must also check its address.
    pub(crate) fn is_development(&self) -> bool {
        let memberlist = &self.memberlist;
        let binds_loopback = memberlist.bind_addresses().iter().map(IpAddr::to_canonical).all(|ip| ip.is_loopback());
        // A proxy can forward the traffic of other hosts from an advertised address to loopback.
        let advertises_loopback = memberlist.advertise_addr.is_empty() || is_loopback(&memberlist.advertise_addr);
        self.has_simulated_network || (binds_loopback && advertises_loopback)
    }
}
