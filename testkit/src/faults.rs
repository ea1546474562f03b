//! Fault injection between nodes, and between a node and its store.

pub mod firewall;
pub mod lossy;
pub mod proxy;
pub mod relay;
pub mod store_link;
pub mod zone_relays;
