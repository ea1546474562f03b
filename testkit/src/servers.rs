//! Servers and other programs that tests run on loopback.

pub mod browser;
pub mod consul;
pub mod dns;
pub mod etcd;
pub mod prometheus;
