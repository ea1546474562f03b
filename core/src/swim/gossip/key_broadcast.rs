//! A queued change of a store key.

use std::sync::Arc;

use bytes::Bytes;

use super::transmit_queue::{Broadcast, NAME_COST};
use crate::swim::announce::MAX_UNANNOUNCED;
use crate::wire::compact::update_id;
use crate::wire::encode_message;
use crate::wire::message::{Message, Removal};

/// Identifies a part of a user broadcast: the store key, and the name of an entry in that key's value. The name is
/// `None` for a broadcast without entries.
pub(super) type UserPart = (Arc<str>, Option<Arc<str>>);

/// An encoded user broadcast.
#[derive(Debug)]
pub(super) struct KeyBroadcast {
    parts: Vec<UserPart>,
    version: u64,
    message: Bytes,
    /// The id with which it is announced, or `None` if it is always sent whole.
    update: Option<u64>,
    /// The later removals that name one of its entries. They are applied together before it is next sent, so that many
    /// small removals do not each decode a large message.
    removals: Vec<Arc<dyn Removal>>,
}

impl KeyBroadcast {
    pub(super) fn new(key: &Arc<str>, content: &[String], version: u64, payload: Bytes, update: Option<u64>) -> Self {
        let mut parts: Vec<UserPart> =
            content.iter().map(|name| (key.clone(), Some(Arc::from(name.as_str())))).collect();
        if parts.is_empty() {
            parts.push((key.clone(), None));
        }
        Self { parts, version, message: encode_message(&Message::User(payload)), update, removals: Vec::new() }
    }

    /// Records a later removal. Repeated calls with the same removal count once.
    pub(super) fn add_removal(&mut self, removal: &Arc<dyn Removal>) {
        if self.removals.last().is_none_or(|last| !Arc::ptr_eq(last, removal)) {
            self.removals.push(removal.clone());
        }
    }
}

impl Broadcast for KeyBroadcast {
    type Part = UserPart;

    fn parts(&self) -> &[UserPart] {
        &self.parts
    }

    /// Any broadcast for a key also supersedes a broadcast for that key that names no entries.
    fn also_supersedes(&self) -> Option<UserPart> {
        self.parts.first().map(|(key, _)| (key.clone(), None))
    }

    fn version(&self) -> u64 {
        self.version
    }

    fn message(&self) -> &Bytes {
        &self.message
    }

    fn update_id(&self) -> Option<u64> {
        self.update
    }

    fn is_outdated(&self) -> bool {
        !self.removals.is_empty()
    }

    fn rebuild(&mut self) -> bool {
        let removals = std::mem::take(&mut self.removals);
        let Some((first, others)) = removals.split_first() else { return true };
        // The message is the payload after a type byte.
        let Some(rest) = first.take_from(self.message.slice(1..), others) else { return false };
        self.update = self.update.filter(|_| rest.len() > MAX_UNANNOUNCED).map(|_| update_id(&rest));
        self.message = encode_message(&Message::User(rest));
        true
    }

    fn memory(&self) -> usize {
        self.message.len() + NAME_COST * (self.parts.len() + self.removals.len())
    }
}
