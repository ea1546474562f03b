//! The responses that wait to be written to one accepted connection.

use std::sync::Arc;
use std::task::{Context, Waker};

use annulus_core::sharding::frame::Frame;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::mailbox::Mailbox;
use super::{Fault, Kind};

pub(crate) struct Outbox {
    max_bytes: usize,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    frames: Vec<u8>,
    writer: Option<Waker>,
}

impl Outbox {
    pub(crate) fn new(max_bytes: usize) -> Arc<Self> {
        Arc::new(Self { max_bytes, state: Mutex::default() })
    }

    pub(crate) fn respond(&self, id: u64, result: Result<&[u8], &Fault>) {
        let mut state = self.state.lock();
        response(id, result).encode(&mut state.frames);
        let writer = state.writer.take();
        drop(state);
        if let Some(writer) = writer {
            writer.wake();
        }
    }

    /// Returns `true` if the peer reads too slowly. Its requests are then neither read nor handled.
    pub(crate) fn is_full(&self) -> bool {
        self.state.lock().frames.len() >= self.max_bytes
    }

    /// Returns `true` if no [`Responder`] is left.
    pub(crate) fn has_all_responses(self: &Arc<Self>) -> bool {
        Arc::strong_count(self) == 1
    }

    /// Moves the frames to the empty buffer `into`. If there are none, the task is woken when one arrives.
    pub(crate) fn take(&self, cx: &Context<'_>, into: &mut Vec<u8>) {
        let mut state = self.state.lock();
        match state.frames.is_empty() {
            true => state.writer = Some(cx.waker().clone()),
            false => std::mem::swap(&mut state.frames, into),
        }
    }
}

pub(crate) fn response<'a>(id: u64, result: Result<&'a [u8], &'a Fault>) -> Frame<'a> {
    match result {
        Ok(payload) => Frame::Reply(id, payload),
        Err(fault) => Frame::Failure(id, fault.kind, fault.text.as_bytes()),
    }
}

/// The obligation to respond to a peer's ask. Dropping it reports that the outcome is unknown.
pub(crate) struct Responder {
    outbox: Arc<Outbox>,
    id: u64,
    pub(crate) deadline: Instant,
    has_responded: bool,
}

impl Responder {
    pub(crate) fn new(outbox: &Arc<Outbox>, id: u64, deadline: Instant) -> Self {
        Self { outbox: outbox.clone(), id, deadline, has_responded: false }
    }

    /// Returns the responder if the ask should be handled now. Otherwise responds with the reason.
    pub(crate) fn admit(self, mailbox: &Mailbox) -> Option<Self> {
        if Instant::now() >= self.deadline {
            mailbox.record_missed_deadline();
            self.respond(Err(&Fault::EXPIRED));
        } else if self.outbox.is_full() {
            self.respond(Err(&Fault::fixed(Kind::Full, "the owner's queue of replies to this node is full")));
        } else {
            return Some(self);
        }
        None
    }

    pub(crate) fn respond(mut self, result: Result<&[u8], &Fault>) {
        self.outbox.respond(self.id, result);
        self.has_responded = true;
    }
}

impl Drop for Responder {
    fn drop(&mut self) {
        if !self.has_responded {
            self.outbox.respond(self.id, Err(&Fault::NO_REPLY));
        }
    }
}
