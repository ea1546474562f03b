//! The clocks on which shards measure leases and load.

use std::time::Duration;

use super::Env;

impl Env {
    /// Returns the time since boot, including the time in which the machine was suspended. Returns `None` in a
    /// simulation, and on platforms without such a clock.
    pub(crate) fn boot_time(&self) -> Option<Duration> {
        match &self.simulated {
            #[cfg(any(target_os = "linux", target_os = "android"))]
            None => Some(read_clock(rustix::time::ClockId::Boottime)),
            _ => None,
        }
    }

    /// Like [`Env::boot_time`], for a monotonic clock that is cheap to read and advances with the kernel's tick.
    pub(crate) fn coarse_time(&self) -> Option<Duration> {
        match &self.simulated {
            #[cfg(any(target_os = "linux", target_os = "android"))]
            None => Some(read_clock(rustix::time::ClockId::MonotonicCoarse)),
            _ => None,
        }
    }
}

#[cfg(any(target_os = "linux", target_os = "android"))]
fn read_clock(clock: rustix::time::ClockId) -> Duration {
    let time = rustix::time::clock_gettime(clock);
    Duration::new(time.tv_sec.unsigned_abs(), time.tv_nsec as u32)
}
