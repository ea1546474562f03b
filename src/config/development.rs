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

    /// Returns `true` if replicated rows found their first layout by themselves. With a store other than gossip, the
    /// instances can be on several hosts although they would gossip on loopback.
    #[cfg(feature = "messages")]
    pub(crate) fn founds_rows(&self) -> bool {
        let has_local_address = self.node.address.rsplit_once(':').is_some_and(|(host, _)| is_loopback(host));
        let has_local_ring = self.has_simulated_network || self.kv.store == super::StoreKind::Memberlist;
        self.is_development() && (has_local_ring || has_local_address)
    }
}
