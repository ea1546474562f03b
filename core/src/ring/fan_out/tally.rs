//! Who has answered for each key of a batch, and what follows from it.
//!
//! A key is done when a majority of its replicas took it. It has failed when that is out of reach *and* it is certain
//! whose fault that is: an error of the caller (a malformed request), which it must not send again, or one of the
//! instances. dskit waits in the same way; it goes on waiting where neither can win any more, and this does not.

/// Whose fault an error is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    Caller,
    Instance,
}

/// What is known of a batch after an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum KeyVerdict {
    Open,
    /// Every key has its quorum.
    Done,
    /// A key has none. The error of this call says why.
    Failed {
        call: usize,
    },
}

#[derive(Clone, Debug)]
struct Key {
    /// Successes that are missing; 0: it is done.
    missing: u16,
    /// How many may fail.
    spare: u16,
    /// Who has not answered.
    waiting: u16,
    faults: [u16; 2],
    last_error: u32,
}

/// See the file.
#[derive(Debug)]
pub(super) struct Tally {
    keys: Vec<Key>,
    /// Keys without a quorum.
    open: usize,
}

impl Tally {
    /// For each key: how many replicas, and how many of them may fail.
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

    /// Notes how a call for these keys ended.
    pub(super) fn note(&mut self, call: usize, keys: &[usize], fault: Option<Fault>) -> KeyVerdict {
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
        // One side has won, or none can while it is too late for the key.
        most > self.spare || (caller + instance > self.spare && most + self.waiting <= self.spare)
    }
}
