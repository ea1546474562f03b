//! The subcommands other than `agent`, each in a file named after it.

pub(crate) mod config;
pub(crate) mod debug;
pub(crate) mod decode;
pub(crate) mod deploy;
pub(crate) mod dev;
pub(crate) mod explain;
pub(crate) mod inspect;
pub(crate) mod keygen;
pub(crate) mod keys;
pub(crate) mod kv;
pub(crate) mod label;
pub(crate) mod members;
pub(crate) mod migrate;
pub(crate) mod partitions;
pub(crate) mod problems;
pub(crate) mod ring;
pub(crate) mod rows;
pub(crate) mod shards;
pub(crate) mod status;
pub(crate) mod wait;
