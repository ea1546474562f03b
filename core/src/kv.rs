//! The key-value layer: the store trait, mergeable values, codecs and the gossip store.
//!
//! - [`store`]: the trait that all stores implement.
//! - [`value`], [`codec`]: stored values and their encoding. [`cbor`] is a codec for any serde type.
//! - [`LwwMap`], [`LwwSet`], [`LwwRegister`], [`Counter`], [`MergeMap`]: ready-made mergeable values.
//! - `panic_guard`: catches panics in application codecs and types, and reports them as [`Panicked`].
//! - [`backup`]: the file format of exported values.
//! - [`beacons`]: measures gossip propagation delay.
//! - [`json`]: keeps JSON values encoded in memory, and checks JSON input.
//! - [`raw`]: holds any bytes in a map of JSON values.
//! - [`undecodable`]: finds entries that do not decode, and keeps writes from adding any.
//! - [`laws`]: checks the merge laws for application types.
//! - [`client`]: the client for applications. [`confirmation`] has the types of its confirmations.
//! - [`gossip`], [`pair`]: the gossip store and its wire format.
//! - [`heartbeat_tracker`]: compact heartbeats for the entries of a value.
//!
//! `docs/architecture.md` lists the order in which these modules may import each other.

pub mod admission;
pub mod backup;
pub mod beacons;
mod cas;
pub mod cbor;
pub mod client;
pub mod codec;
pub mod confirmation;
mod encoding;
pub mod gossip;
pub mod heartbeat_tracker;
pub mod json;
pub mod laws;
mod local_cas;
pub mod pair;
mod panic_guard;
pub mod placeholder;
pub mod raw;
pub(crate) mod snappy;
pub mod store;
pub mod types;
pub mod undecodable;
pub mod value;

pub use admission::{Admitted, Known, Refused};
pub use cbor::{CborCodec, RecordCodec};
pub use client::{Changed, Kv, PrefixWatch, UpdateError};
pub use codec::{Codec, CodecError, Codecs};
pub use gossip::{GossipConfig, GossipStore};
pub use local_cas::cas_here;
pub use panic_guard::{Panicked, panic_text};
pub use store::{
    BoxFuture, CasAction, CasFn, CasOutcome, Decide, Entry, FailedServer, InvalidStoreName, KeyChange, Listing, Reads,
    SharedStore, Store, StoreError, StoreKind, StoreName, ValueSize, Visibility, Watch,
};
pub use types::counter::{Counter, Writer};
pub use types::digest_map::DigestMap;
pub use types::lww_map::{LwwMap, LwwValue};
pub use types::lww_register::LwwRegister;
pub use types::lww_set::LwwSet;
pub use types::merge_map::{MergeMap, MergeValue};
pub use value::{Joined, Mergeable, TypeMismatch, Value, ValueError};
