//! Sends messages by key, and hands state over.

mod setup;

use std::time::Duration;

use annulus_core::sharding::Origin;
use serde::Serialize;
use serde::de::DeserializeOwned;

pub use self::setup::TasksBuilder;
use super::{MessageError, OwnedShard, ShardMessage, ShardRouter, StateError};
use crate::actors::messages::Fault;
use crate::actors::messages::error::Addressee;
use crate::actors::sharding::messages::call;

impl ShardRouter {
    /// Sends a message to the owner of a key, on any node, and returns the handler's result.
    ///
    /// The message follows a moving shard and is handled at most once. The deadline is
    /// [`max_wait`](super::ShardingBuilder::max_wait). If you drop the future, the message may still be handled.
    ///
    /// Requires the feature `messages`.
    ///
    /// # Errors
    /// Returns [`MessageError`], which shows whether the message may have been handled.
    pub fn ask<M: ShardMessage>(
        &self,
        key: u32,
        message: M,
    ) -> impl Future<Output = Result<M::Result, MessageError>> + Send {
        self.ask_within(key, message, self.table.limits.time)
    }

    /// Like [`ShardRouter::ask`], with a deadline of its own of at most 24 h.
    ///
    /// Requires the feature `messages`.
    ///
    /// # Errors
    /// As [`ShardRouter::ask`].
    pub async fn ask_within<M: ShardMessage>(
        &self,
        key: u32,
        message: M,
        timeout: Duration,
    ) -> Result<M::Result, MessageError> {
        let shard = self.shard_of(key);
        call::ask(&self.table, shard, message, timeout).await.map_err(|fault| self.failed(M::NAME, shard, fault))
    }

    /// Like [`ShardRouter::ask`], but takes the number of a shard, which is less than [`ShardRouter::shards`].
    ///
    /// To reach all shards, pass one call for each to `join_all` from the crate `futures`.
    ///
    /// Requires the feature `messages`.
    ///
    /// # Errors
    /// As [`ShardRouter::ask`].
    pub async fn ask_shard<M: ShardMessage>(&self, shard: u32, message: M) -> Result<M::Result, MessageError> {
        let timeout = self.table.limits.time;
        call::ask(&self.table, shard, message, timeout).await.map_err(|fault| self.failed(M::NAME, shard, fault))
    }

    /// Like [`ShardRouter::ask`], but returns as soon as the owner has queued the message. A shard handles its queued
    /// tells before a planned move, within 3/8 of the handoff timeout, and loses them in a crash. A move for load
    /// never drops them.
    ///
    /// If a stopping shard tells a shard in transit, the call returns at once, and the node delivers the message later.
    ///
    /// Requires the feature `messages`.
    ///
    /// # Errors
    /// As [`ShardRouter::ask`].
    pub async fn tell<M: ShardMessage>(&self, key: u32, message: M) -> Result<(), MessageError> {
        self.tell_shard(self.shard_of(key), message).await
    }

    /// Like [`ShardRouter::tell`], but takes the number of a shard, which is less than [`ShardRouter::shards`].
    ///
    /// Requires the feature `messages`.
    ///
    /// # Errors
    /// As [`ShardRouter::ask`].
    pub async fn tell_shard<M: ShardMessage>(&self, shard: u32, message: M) -> Result<(), MessageError> {
        call::tell(&self.table, shard, message).await.map_err(|fault| self.failed(M::NAME, shard, fault))
    }

    fn failed(&self, name: &'static str, shard: u32, fault: Fault) -> MessageError {
        self.table.count_error(fault.kind);
        MessageError::new(name, Addressee::Shard(shard), fault)
    }
}

impl OwnedShard {
    /// Leaves a value for the shard's next owner. Call it as the shard stops. The value then arrives even if the
    /// rest of the stop fails or takes too long.
    ///
    /// Requires the feature `messages`.
    ///
    /// # Errors
    /// Returns [`StateError`] if the value cannot be encoded in 256 MiB, or the table has no message port. The next
    /// owner then gets [`StateError::Lost`].
    pub fn hand_over(&self, state: &impl Serialize) -> Result<(), StateError> {
        self.0.run.store_for_next_run(state).inspect_err(|error| self.router().table.report_loss(self.id(), error))
    }

    /// Returns the value that the previous owner [handed over](OwnedShard::hand_over). Call it as the shard loads. If
    /// the load fails, the next attempt gets the same value.
    ///
    /// After [`StateError::Encoding`], the value remains, so that you can try an older type. A value that is not decoded
    /// within a second of the load is reported as lost.
    ///
    /// Requires the feature `messages`.
    ///
    /// ```
    /// # use annulus::sharding::{OwnedShard, StateError};
    /// fn restore(shard: &OwnedShard) -> Result<Vec<String>, StateError> {
    ///     match shard.take_state::<Vec<String>>() {
    ///         Err(StateError::Encoding(_)) => shard.take_state::<String>().map(|item| vec![item]),
    ///         result => result,
    ///     }
    /// }
    /// ```
    ///
    /// # Errors
    /// Returns [`StateError::Absent`] for a new shard, and another [`StateError`] if state may have been lost. A lost
    /// state does not come back, so start empty or read your database instead of failing the load.
    pub fn take_state<T: DeserializeOwned>(&self) -> Result<T, StateError> {
        self.0.run.take_state().inspect_err(|error| {
            if matches!(error, StateError::Lost(_))
                || (*error == StateError::NoPort && matches!(self.origin(), Origin::Released(_)))
            {
                self.router().table.report_loss(self.id(), error);
            }
        })
    }
}
