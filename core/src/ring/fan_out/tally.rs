//! Tracks the responses for each key of a batch and decides the outcome.
//!
//! A key succeeds when a majority of its replicas accept it. It fails when that is impossible *and* the cause is clear:
//! a client error, which the caller must not retry, or an instance error. dskit waits in the same way, but keeps
//! waiting when neither kind of error can prevail; this implementation does not.

/// The party responsible for an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    Caller,
    Instance,
}

/// The state of a batch after a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum KeyVerdict {
    Open,
    /// Every key has its quorum.
    Done,
    /// A key cannot reach its quorum. This call's error is the cause.
    Failed {
        call: usize,
    },
}

#[derive(Clone, Debug)]
struct Key {
    /// Successes still needed; 0 when the key is done.
    missing: u16,
    /// The number of replicas that may fail.
    spare: u16,
    /// The number of replicas that have not responded.
    waiting: u16,
    faults: [u16; 2],
    last_error: u32,
}

/// See the module documentation.
#[derive(Debug)]
pub(super) struct Tally {
    keys: Vec<Key>,
    /// The number of keys without a quorum.
    open: usize,
}

impl Tally {
    /// `replicas` holds, for each key, the number of replicas and how many may fail.
    pub(super) fn new(replicas: &[(u16, u16)]) -> Self {
        let key = |(count, spare): &(u16, u16)| Key {
            missing: count - spare,
            spare: *spare,
            waiting: *count,
            faults: [0; 2],
            last_error: 0,
        };
        Self { keys: replicas.iter().map(key).collect(), open: replicas.len() }
    }

    pub(super) fn is_done(&self) -> bool {
        self.open == 0
    }

    /// Records the result of a call for these keys.
    pub(super) fn record(&mut self, call: usize, keys: &[usize], fault: Option<Fault>) -> KeyVerdict {
        for place in keys {
            let key = &mut self.keys[*place];
            if key.missing == 0 {
                continue;
            }
            key.waiting -= 1;
            match fault {
                None => {
                    key.missing -= 1;
                    self.open -= usize::from(key.missing == 0);
                }
                Some(fault) => {
                    key.faults[fault as usize] += 1;
                    key.last_error = call as u32;
                }
            }
            if key.missing > 0 && key.has_failed() {
                return KeyVerdict::Failed { call: key.last_error as usize };
            }
        }
        if self.is_done() { KeyVerdict::Done } else { KeyVerdict::Open }
    }
}

impl Key {
    fn has_failed(&self) -> bool {
        let [caller, instance] = self.faults;
        let most = caller.max(instance);
        // The key fails if one kind of error (client or instance) alone exceeds the tolerated failures. It also fails
        // if the two kinds together exceed that limit, and too few responses are pending for either kind to exceed it
        // alone.
        most > self.spare || (caller + instance > self.spare && most + self.waiting <= self.spare)
    }
}
