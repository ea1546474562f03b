//! Limits the problems raised about remote addresses. Anyone can send packets from any source address, so both the
//! number of addresses and the rate of reports are bounded.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

/// Maximum addresses reported at a time.
pub(super) const MOST: usize = 16;

/// How long an address stays reported after its last fault.
pub(super) const LASTS: Duration = Duration::from_secs(90);

/// Minimum interval between reports of the same fault from one address.
const AGAIN: Duration = Duration::from_secs(5);

/// Recently seen addresses, each with its latest fault.
#[derive(Debug)]
pub(super) struct Heard<T>(BTreeMap<IpAddr, One<T>>);

#[derive(Debug)]
struct One<T> {
    at: Instant,
    reported: Instant,
    what: T,
}

impl<T> Default for Heard<T> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<T: PartialEq> Heard<T> {
    /// Records a fault for an address and returns whether to report it now.
    pub(super) fn is_news(&mut self, now: Instant, ip: IpAddr, what: T) -> bool {
        if let Some(known) = self.0.get_mut(&ip) {
            let is_news = known.what != what || now.saturating_duration_since(known.reported) >= AGAIN;
            *known = One { at: now, reported: if is_news { now } else { known.reported }, what };
            return is_news;
        }
        if self.0.len() >= MOST {
            self.0.retain(|_, known| now.saturating_duration_since(known.at) < LASTS);
        }
        let room = self.0.len() < MOST;
        if room {
            self.0.insert(ip, One { at: now, reported: now, what });
        }
        room
    }

    /// Returns the latest fault of an address.
    pub(super) fn of(&self, ip: IpAddr) -> Option<&T> {
        self.0.get(&ip).map(|known| &known.what)
    }
}
