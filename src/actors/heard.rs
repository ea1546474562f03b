//! Addresses that problems are reported about, because of what comes from them. Anybody can send, and under any
//! address, so they are few, and each is reported now and then only.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

/// Most addresses that are reported at a time.
pub(super) const MOST: usize = 16;

/// How long an address is reported after it was last heard.
pub(super) const LASTS: Duration = Duration::from_secs(90);

/// How often the list of problems hears of an address that goes on.
const AGAIN: Duration = Duration::from_secs(5);

/// Addresses heard lately, each with what was last wrong.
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
    /// Notes what is wrong with an address, and says whether that should be reported now.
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

    /// What was last wrong with an address.
    pub(super) fn of(&self, ip: IpAddr) -> Option<&T> {
        self.0.get(&ip).map(|known| &known.what)
    }
}
