//! Accepts watches: idle streams, whose close shows another member that this process has ended.

use std::net::SocketAddr;
use std::sync::Arc;

use annulus_core::swim::WATCH_LIFETIME;
use bytes::Bytes;
use tokio::io::AsyncReadExt;
use tokio::sync::Semaphore;
use tokio::time::sleep;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::TransportShared;
use super::streams::{self, StreamError};
use crate::task;
use crate::transport::Stream;

/// Maximum number of accepted watches. A member has two, and a few more while the fleet changes.
const MAX_ACCEPTED: usize = 8;

/// Sent on a watch so that its close is no sign of a crash.
pub(super) static STILL_RUNNING: Bytes = Bytes::from_static(&[0]);

impl TransportShared {
    /// Returns whether a stream has come straight from another member. The restart of a proxy in between would look
    /// like this node's crash.
    pub(super) fn is_direct(&self, from: SocketAddr) -> bool {
        let members = self.members.load();
        let mut addresses = members.list.iter().filter_map(|member| member.socket_addr());
        self.transport.local_addr().port() == self.advertised.port()
            && addresses.any(|address| address != self.advertised && address.ip() == from.ip().to_canonical())
    }
}

/// The watches that this node has accepted.
#[derive(Clone)]
pub(super) struct AcceptedWatches {
    slots: Arc<Semaphore>,
    leaving: CancellationToken,
    closing: CancellationToken,
}

impl AcceptedWatches {
    /// Creates an empty set. Its watches close when `leaving` is cancelled, or when the returned guard is dropped.
    pub(super) fn new(leaving: CancellationToken) -> (Self, DropGuard) {
        let closing = CancellationToken::new();
        let guard = closing.clone().drop_guard();
        (Self { slots: Arc::new(Semaphore::new(MAX_ACCEPTED)), leaving, closing }, guard)
    }

    /// Keeps a stream open in a task of its own.
    pub(super) fn hold(self, mut stream: Box<dyn Stream>) -> Result<(), StreamError> {
        let Self { slots, leaving, closing } = self;
        let slot = slots.try_acquire_owned().map_err(|_| StreamError::TooManyWatches)?;
        task::spawn_local(async move {
            let _slot = slot;
            tokio::select! {
                biased;
                () = leaving.cancelled() => {
                    let _ = streams::write(&mut stream, &STILL_RUNNING).await;
                }
                () = closing.cancelled() => {}
                _ = stream.read_u8() => {}
                // A watcher whose host has died never closes its stream.
                () = sleep(2 * WATCH_LIFETIME) => {}
            }
        });
        Ok(())
    }
}
