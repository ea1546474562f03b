//! Shares a thread fairly between the shards and actors that run on it.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;

/// A shard yields its thread after this many messages or this time, whichever comes first.
const MESSAGES: u32 = 128;
const TIME: Duration = Duration::from_millis(1);

pub(crate) trait SliceClock: 'static {
    /// Returns the time on a clock that is cheap to read, but may advance in steps of several milliseconds.
    fn coarse(&self) -> Duration;

    /// Returns `false` if the slice must end at once.
    fn may_run(&self) -> bool;
}

/// The work that a shard or an actor may do in one poll of its task.
pub(crate) struct Slice<C> {
    clock: C,
    /// When the slice's first message was admitted.
    began: Option<Duration>,
    /// 0 between slices.
    messages_left: u32,
    /// Completes when the runtime has polled its sockets and timers. A new message does not end this wait, because a
    /// caller on the same thread could otherwise keep the shard running.
    yielding: Option<BoxFuture<'static, ()>>,
}

impl<C: SliceClock> Slice<C> {
    pub(crate) fn new(clock: C) -> Self {
        Self { clock, began: None, messages_left: 0, yielding: None }
    }

    /// Begins a slice, unless the shard is still yielding.
    pub(crate) fn begin(&mut self, cx: &mut Context<'_>) {
        self.yielding.take_if(|yielding| yielding.poll_unpin(cx).is_ready());
        self.began = None;
        self.messages_left = if self.yielding.is_none() { MESSAGES } else { 0 };
    }

    /// Returns `true` if the shard may handle another message. Otherwise its task is woken when it may.
    pub(crate) fn admits(&mut self, cx: &mut Context<'_>) -> bool {
        if self.messages_left == 0 {
            return false;
        }
        self.messages_left -= 1;
        let now = self.clock.coarse();
        if self.messages_left == 0 || now >= *self.began.get_or_insert(now) + TIME || !self.clock.may_run() {
            self.yielding = Some(when_woken(tokio::task::yield_now()).boxed());
            self.begin(cx);
        }
        self.messages_left > 0
    }

    pub(crate) const fn end(&mut self) {
        self.messages_left = 0;
    }
}

/// Polls `future` only after its own waker was woken. A shard's task is polled for every message, and this spares it
/// the locks of the signals that it also waits for.
pub(crate) async fn when_woken<F: Future>(future: F) -> F::Output {
    let signal = Arc::new(Signal { is_woken: AtomicBool::new(true), task: Mutex::new(Waker::noop().clone()) });
    let mut future = pin!(future);
    let waker = Waker::from(signal.clone());
    let mut task = Waker::noop().clone();
    poll_fn(|cx| {
        if !task.will_wake(cx.waker()) {
            task.clone_from(cx.waker());
            signal.task.lock().clone_from(&task);
        }
        match signal.is_woken.load(Ordering::Acquire) && signal.is_woken.swap(false, Ordering::AcqRel) {
            true => future.as_mut().poll(&mut Context::from_waker(&waker)),
            false => Poll::Pending,
        }
    })
    .await
}

struct Signal {
    is_woken: AtomicBool,
    task: Mutex<Waker>,
}

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        self.is_woken.store(true, Ordering::Release);
        self.task.lock().wake_by_ref();
    }
}
