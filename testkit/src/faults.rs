//! Fault injection between nodes, and between a node and its store or disk.

#[cfg(feature = "virtual-time")]
pub mod device;
#[cfg(feature = "virtual-time")]
pub mod distant;
pub mod firewall;
#[cfg(feature = "virtual-time")]
pub mod freezable;
pub mod lossy;
pub mod proxy;
pub mod relay;
pub mod store_link;
pub mod zone_relays;
