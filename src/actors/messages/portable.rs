//! Detects and explains types that work with a local owner, but do not survive their encoding.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicU32, Ordering};

use annulus_core::payload::from_payload;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::handler::encode;
use super::trace::Receiver;
use crate::actors::diagnostics::problem_code::ProblemCode;
use crate::actors::diagnostics::problems::Severity;
use crate::actors::ring::watcher::shared::RingShared;

pub(crate) const ENCODING_ADVICE: &str =
    "Values travel between nodes as CBOR, whose integers have 64 bits. Send a larger u128 or i128 as a string";

pub(crate) const DECODING_ADVICE: &str = "Values travel between nodes as CBOR. Under #[serde(tag)], untagged or \
    flatten, Serde cannot decode 128-bit integers, or types with a binary form such as IpAddr. Remove the attribute, \
    or send the field as a string";

/// The number of values that are checked for each handler. Often only some values of a type fail.
const CHECKED_VALUES: u32 = 1000;

/// Encodes and decodes a message or a reply, and explains a failure.
pub(crate) fn round_trip<T: Serialize + DeserializeOwned>(value: &T, noun: &str) -> Result<(), String> {
    let attempt = || {
        let payload = encode(value, noun).map_err(|fault| fault.text.into_owned())?;
        from_payload::<T>(&payload)
            .map(drop)
            .map_err(|error| format!("the {noun} cannot be decoded from its own encoding: {error}. {DECODING_ADVICE}"))
    };
    catch_unwind(AssertUnwindSafe(attempt)).unwrap_or_else(|_| Err(format!("the {noun}'s Serde code panicked")))
}

/// Checks the first local messages and replies of one handler, in debug builds.
#[derive(Default)]
pub(crate) struct LocalCheck(AtomicU32);

impl LocalCheck {
    #[inline]
    pub(crate) fn run<T: Serialize + DeserializeOwned>(
        &self,
        ring: &RingShared,
        to: Receiver<'_>,
        name: &str,
        value: &T,
        noun: &str,
    ) {
        if !cfg!(debug_assertions) || self.0.load(Ordering::Relaxed) >= CHECKED_VALUES {
            return;
        }
        self.0.fetch_add(1, Ordering::Relaxed);
        if let Err(reason) = round_trip(value, noun) {
            self.0.store(CHECKED_VALUES, Ordering::Relaxed);
            let (kind, receiver) = match to {
                Receiver::Shard { table, .. } => ("shard table", table),
                Receiver::Actor(actor) => ("actor", actor),
            };
            let subject = format!("{}/{receiver}/{name}", ring.name);
            let text = format!("{kind} {receiver}: message {name:?} would fail with a remote owner: {reason}");
            ring.events.raise(ProblemCode::ShardMessageLocalOnly, &subject, Severity::Warning, text);
        }
    }
}
