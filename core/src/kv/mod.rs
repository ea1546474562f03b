//! The key-value layer: the store trait, mergeable values, codecs and the gossip store.
//!
//! - [`store`]: the trait that all stores implement.
//! - [`value`], [`codec`]: stored values and their encoding. [`cbor`] is a codec for any serde type.
//! - [`LwwMap`], [`LwwSet`], [`LwwRegister`], [`Counter`], [`MergeMap`]: ready-made mergeable values.
//! - `fault`: catches panics in application codecs and types, and reports them as [`Panicked`].
//! - [`beacons`]: measures gossip propagation delay.
//! - [`json`]: keeps JSON values encoded in memory, and checks JSON input.
//! - [`laws`]: checks the merge laws for application types.
//! - [`typed`]: the client for applications.
//! - [`gossip`], [`pair`]: the gossip store and its wire format.
//! - [`roll`]: compact heartbeats for the entries of a value.

pub mod admission;
pub mod beacons;
pub mod cbor;
pub mod codec;
mod counter;
pub mod digest_map;
mod exchange;
mod fault;
pub mod gossip;
pub mod json;
pub mod laws;
pub mod lww;
mod lww_register;
mod lww_set;
mod merge_map;
pub mod pair;
#[cfg(test)]
mod ready_made_tests;
pub mod roll;
pub(crate) mod snappy;
pub mod store;
mod together;
mod total;
pub mod typed;
pub mod value;

pub use admission::{Admitted, Known, Refused};
pub use cbor::CborCodec;
pub use codec::{Codec, CodecError, Codecs};
pub use counter::Counter;
pub use digest_map::DigestMap;
pub use exchange::cas_here;
pub use fault::Panicked;
pub use gossip::{GossipConfig, GossipStore};
pub use lww::{LwwMap, LwwValue};
pub use lww_register::LwwRegister;
pub use lww_set::LwwSet;
pub use merge_map::{MergeMap, MergeValue};
pub use store::{
    BoxFuture, CasAction, CasFn, CasOutcome, Decide, Entry, FailedServer, KeyChange, SharedStore, Store, StoreError,
    StoreKind, ValueSize, Watch,
};
pub use typed::{Changed, Kv, UpdateError};
pub use value::{Joined, Mergeable, TypeMismatch, Value, ValueError};
