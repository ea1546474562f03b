//! The core's side effects: pending outputs, timers, random number generators and counters.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use rand::RngExt;
use rand::rngs::{SmallRng, StdRng};

use super::api::{ExchangeId, MemberEvent, Output};
use super::stats::Stats;
use super::timers::Timers;

/// Capacity that the output queue keeps when it is empty.
const IDLE_OUTPUT_CAPACITY: usize = 4;

/// See the [module](self).
#[derive(Debug)]
pub(super) struct Effects {
    outputs: VecDeque<Output>,
    pub(super) timers: Timers,
    /// Selects probe and gossip targets, and adds jitter.
    pub(super) rng: SmallRng,
    /// Used only for encryption.
    pub(super) nonces: StdRng,
    pub(super) stats: Stats,
    seq_no: u32,
    exchange: u64,
}

impl Effects {
    pub(super) fn new(mut rng: SmallRng, nonces: StdRng) -> Self {
        // Start at random numbers, so that a late response from before a restart does not match a new ping or stream.
        let seq_no = rng.random();
        let exchange = u64::from(rng.random::<u32>()) << 24;
        Self {
            outputs: VecDeque::new(),
            timers: Timers::default(),
            rng,
            nonces,
            stats: Stats::default(),
            seq_no,
            exchange,
        }
    }

    /// Makes sequence numbers start at a small value, which has a shorter encoding. Do not call this for a resumed
    /// core.
    pub(super) fn shorten_seq_no(&mut self) {
        self.seq_no &= 0x3f;
    }

    /// Returns the sequence number for the next ping.
    pub(super) fn next_seq_no(&mut self) -> u32 {
        self.seq_no = self.seq_no.wrapping_add(1);
        self.seq_no
    }

    /// Returns the ID for the next outgoing stream.
    pub(super) fn next_exchange(&mut self) -> ExchangeId {
        self.exchange = (self.exchange + 1) & (u64::MAX >> 1);
        ExchangeId(self.exchange)
    }

    /// Returns a random time within the first `period`, so that nodes that start together do not run periodic tasks in
    /// sync. Returns `None` if the period is zero, which disables the task.
    pub(super) fn random_phase(&mut self, now: Instant, period: Duration) -> Option<Instant> {
        (!period.is_zero()).then(|| now + period.mul_f64(self.rng.random()))
    }

    pub(super) fn push(&mut self, output: Output) {
        self.outputs.push_back(output);
    }

    pub(super) fn event(&mut self, event: MemberEvent) {
        self.push(Output::Event(event));
    }

    /// Returns the next pending output.
    pub(super) fn poll(&mut self) -> Option<Output> {
        let output = self.outputs.pop_front();
        if output.is_none() {
            // A mass join queues hundreds of large outputs at once. Release that memory afterwards.
            self.outputs.shrink_to(IDLE_OUTPUT_CAPACITY);
        }
        output
    }
}
