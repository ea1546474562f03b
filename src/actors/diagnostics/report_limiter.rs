//! Limits the problems raised about remote addresses. Anyone can send packets from any source address, so both the
//! number of addresses and the rate of reports are bounded.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

/// Maximum addresses reported at a time.
pub(crate) const MAX_ADDRESSES: usize = 16;

/// How long an address stays reported after its last fault.
pub(crate) const PROBLEM_TTL: Duration = Duration::from_secs(90);

/// Minimum interval between reports of the same fault from one address.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// Recently seen addresses, each with its latest fault.
#[derive(Debug)]
pub(crate) struct PeerReportLimiter<T>(BTreeMap<IpAddr, Entry<T>>);

#[derive(Debug)]
struct Entry<T> {
    at: Instant,
    reported: Instant,
    fault: T,
}

impl<T> Default for PeerReportLimiter<T> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<T: PartialEq> PeerReportLimiter<T> {
    /// Records a fault for an address and returns whether to report it now.
    pub(crate) fn should_report(&mut self, now: Instant, ip: IpAddr, fault: T) -> bool {
        if let Some(known) = self.0.get_mut(&ip) {
            let should_report =
                known.fault != fault || now.saturating_duration_since(known.reported) >= REPORT_INTERVAL;
            *known = Entry { at: now, reported: if should_report { now } else { known.reported }, fault };
            return should_report;
        }
        if self.0.len() >= MAX_ADDRESSES {
            self.0.retain(|_, known| now.saturating_duration_since(known.at) < PROBLEM_TTL);
        }
        let room = self.0.len() < MAX_ADDRESSES;
        if room {
            self.0.insert(ip, Entry { at: now, reported: now, fault });
        }
        room
    }

    /// Returns the latest fault of an address, unless its problem has expired.
    pub(crate) fn last_fault(&self, now: Instant, ip: IpAddr) -> Option<&T> {
        let known = self.0.get(&ip)?;
        (now.saturating_duration_since(known.at) < PROBLEM_TTL).then_some(&known.fault)
    }
}

#[cfg(test)]
#[test]
fn a_fault_is_forgotten_when_its_problem_expires() {
    let mut limiter = PeerReportLimiter::default();
    let start = Instant::now();
    let ip = IpAddr::from([10, 0, 0, 1]);
    assert!(limiter.should_report(start, ip, "label"));
    assert_eq!(limiter.last_fault(start + PROBLEM_TTL / 2, ip), Some(&"label"));
    assert_eq!(limiter.last_fault(start + PROBLEM_TTL, ip), None);
}
