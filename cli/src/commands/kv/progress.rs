//! Reports the progress of a command for many keys on standard error, in lines that also suit a job's log.

use std::time::{Duration, Instant};

use annulus_core::plural::count;

use crate::output::log::print_stderr;

const INTERVAL: Duration = Duration::from_secs(2);

pub(super) struct Progress {
    activity: &'static str,
    total: Option<usize>,
    done: usize,
    shown_at: Instant,
    is_quiet: bool,
}

impl Progress {
    pub(super) fn new(activity: &'static str, total: Option<usize>) -> Self {
        Self { activity, total, done: 0, shown_at: Instant::now(), is_quiet: false }
    }

    /// Keeps counting, but prints nothing if `is_quiet` is set.
    pub(super) const fn quiet(self, is_quiet: bool) -> Self {
        Self { is_quiet, ..self }
    }

    pub(super) fn advance(&mut self, keys: usize) {
        self.done += keys;
        if !self.is_quiet && self.shown_at.elapsed() >= INTERVAL {
            self.shown_at = Instant::now();
            let total = self.total.map(|total| format!(" of {total}")).unwrap_or_default();
            print_stderr(&format!("{}: {}{total}", self.activity, count(self.done, "key")));
        }
    }

    pub(super) const fn done(&self) -> usize {
        self.done
    }
}
