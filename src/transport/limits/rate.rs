//! Per-source rate limits for packets and streams, using token buckets.
//!
//! Each member gets its own large bucket. Each non-member ("stranger") gets a small one, and all non-members also share
//! one overall bucket, so a flood from forged addresses cannot use up the members' allowance.
//!
//! The table of non-members is bounded. A bucket that has refilled is equivalent to a new one, so those are removed to
//! make space. Sources that still do not fit share a single overflow bucket. A partly used bucket is never evicted, so
//! a flood cannot reset a source's limit.
//!
//! A source is an IPv4 address or an IPv6 /64 network, because one host can use any address in its /64. Members in such
//! a network keep their own buckets. Ports are ignored, because a sender can choose any of them. Loopback addresses are
//! exempt unless [`Limits::limit_loopback`](crate::transport::Limits::limit_loopback) is set: only this host can send from them,
//! and tests and demonstrations run many nodes there.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use annulus_core::rate::{Rate, TokenBucket};
use parking_lot::Mutex;

/// Maximum number of non-members with their own bucket. Further sources share one.
const MAX_NON_MEMBERS: usize = 4096;

/// Minimum interval between scans of the table for refilled buckets.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

/// Rate limits for one kind of inbound traffic.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Rates {
    /// The limit for each member. Members that share an IP address share the sum of their limits.
    pub member: Rate,
    /// The limit for each source that is not a cluster member.
    pub stranger: Rate,
    /// The combined limit for all sources that are not cluster members.
    pub strangers: Rate,
}

/// The default limit of a member. One write can cause a packet, a stream or a handshake, so all have the same limit.
const MEMBER: Rate = Rate { per_second: 20_000.0, burst: 40_000 };

impl Rates {
    /// The default limits for packets. A busy member sends each peer a few dozen packets per second. A member that
    /// writes to the store in a loop sends a few per write, on the order of ten thousand per second.
    pub const PACKETS: Self = Self {
        member: MEMBER,
        stranger: Rate { per_second: 1_000.0, burst: 2_000 },
        strangers: Rate { per_second: 10_000.0, burst: 20_000 },
    };

    /// The default limits for streams. An idle member opens one every few seconds. A member that writes values larger
    /// than a packet opens a few per write.
    pub const STREAMS: Self = Self {
        member: MEMBER,
        stranger: Rate { per_second: 20.0, burst: 100 },
        strangers: Rate { per_second: 1_000.0, burst: 2_000 },
    };

    /// The limits for TLS connections, including those that carry a single packet. Each handshake needs a local
    /// signature, about 1 ms of CPU time with an RSA key, so the limits for non-members are low.
    pub(crate) const HANDSHAKES: Self = Self {
        member: MEMBER,
        stranger: Rate { per_second: 50.0, burst: 200 },
        strangers: Rate { per_second: 300.0, burst: 1_000 },
    };
}

/// The IP addresses of the cluster members, with the number of members at each.
///
/// ```
/// # use annulus::internal::transport::MemberAddresses;
/// let members: MemberAddresses =
///     ["10.0.0.1", "10.0.0.2", "::ffff:10.0.0.1"].map(|ip| ip.parse().unwrap()).into_iter().collect();
/// assert_eq!(members.count("10.0.0.1".parse().unwrap()), 2);
/// assert_eq!(members.count("10.0.0.3".parse().unwrap()), 0);
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberAddresses(Box<[(IpAddr, u32)]>);

impl MemberAddresses {
    /// Returns the number of members at `ip`. An IPv4 address and its IPv4-mapped IPv6 form are equivalent.
    #[must_use]
    pub fn count(&self, ip: IpAddr) -> u32 {
        let position = self.0.binary_search_by_key(&ip.to_canonical(), |(ip, _)| *ip);
        position.map_or(0, |position| self.0[position].1)
    }
}

impl FromIterator<IpAddr> for MemberAddresses {
    /// Collects one address per member.
    fn from_iter<I: IntoIterator<Item = IpAddr>>(members: I) -> Self {
        let mut counts: Vec<_> = members.into_iter().map(|ip| (ip.to_canonical(), 1)).collect();
        counts.sort_unstable();
        counts.dedup_by(|another, first| {
            let same = another.0 == first.0;
            first.1 += u32::from(same);
            same
        });
        Self(counts.into_boxed_slice())
    }
}

/// The token buckets for one kind of inbound traffic.
#[derive(Debug)]
pub(crate) struct Sources {
    rates: Rates,
    limit_loopback: bool,
    buckets: Mutex<Buckets>,
}

#[derive(Debug, Default)]
struct Buckets {
    members: Arc<MemberAddresses>,
    /// Buckets of recently active members. A missing bucket is equivalent to a full one.
    busy: HashMap<IpAddr, TokenBucket>,
    strangers: HashMap<IpAddr, TokenBucket>,
    /// The overflow bucket for non-members that do not fit in the table.
    overflow: TokenBucket,
    all_strangers: TokenBucket,
    swept: Option<Instant>,
}

impl Sources {
    pub(crate) fn new(rates: Rates, limit_loopback: bool) -> Self {
        Self { rates, limit_loopback, buckets: Mutex::default() }
    }

    /// Replaces the member addresses and drops the buckets of former members.
    pub(crate) fn set_members(&self, members: &Arc<MemberAddresses>) {
        let mut buckets = self.buckets.lock();
        buckets.busy.retain(|ip, _| members.count(*ip) > 0);
        buckets.members = Arc::clone(members);
    }

    /// Returns the number of members at `ip`.
    pub(crate) fn members_at(&self, ip: IpAddr) -> usize {
        self.buckets.lock().members.count(ip) as usize
    }

    /// Returns whether one more packet or stream from `ip` is within the limits, and counts it if so.
    pub(crate) fn allows(&self, now: Instant, ip: IpAddr) -> bool {
        let ip = ip.to_canonical();
        if ip.is_loopback() && !self.limit_loopback {
            return true;
        }
        let Rates { member, stranger, strangers } = self.rates;
        let buckets = &mut *self.buckets.lock();
        let members = buckets.members.count(ip);
        if members > 0 {
            return buckets.member_bucket(now, ip, member).try_acquire(now, member.times(members));
        }
        let source = network_of(ip);
        if !buckets.strangers.contains_key(&source) {
            buckets.evict_refilled(now, stranger);
            if buckets.strangers.len() < MAX_NON_MEMBERS {
                buckets.strangers.insert(source, TokenBucket::default());
            }
        }
        let own = buckets.strangers.get_mut(&source).unwrap_or(&mut buckets.overflow);
        own.try_acquire(now, stranger) && buckets.all_strangers.try_acquire(now, strangers)
    }
}

impl Buckets {
    /// Returns a member's bucket. Removes refilled buckets before the map would have to grow.
    fn member_bucket(&mut self, now: Instant, ip: IpAddr, rate: Rate) -> &mut TokenBucket {
        if self.busy.len() == self.busy.capacity() && !self.busy.contains_key(&ip) {
            let members = &self.members;
            self.busy.retain(|ip, bucket| !bucket.is_full(now, rate.times(members.count(*ip))));
        }
        self.busy.entry(ip).or_default()
    }

    /// Removes the refilled buckets of non-members. Every joining member has had one.
    fn evict_refilled(&mut self, now: Instant, rate: Rate) {
        let recently = self.swept.is_some_and(|last| now.saturating_duration_since(last) < SWEEP_INTERVAL);
        if !recently {
            self.swept = Some(now);
            self.strangers.retain(|_, bucket| !bucket.is_full(now, rate));
        }
    }
}

/// Returns the rate-limit key of a non-member: its IPv4 address or its IPv6 /64 network.
fn network_of(ip: IpAddr) -> IpAddr {
    match ip {
        IpAddr::V4(_) => ip,
        IpAddr::V6(ip) => IpAddr::V6(Ipv6Addr::from_bits(ip.to_bits() & (u128::MAX << 64))),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    const RATES: Rates = Rates {
        member: Rate { per_second: 10.0, burst: 100 },
        stranger: Rate { per_second: 1.0, burst: 10 },
        strangers: Rate { per_second: 1_000_000.0, burst: 1_000_000 },
    };

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    fn numbered(number: u32) -> IpAddr {
        IpAddr::from((0x0b00_0000 + number).to_be_bytes())
    }

    fn members(ips: &[&str]) -> Arc<MemberAddresses> {
        Arc::new(ips.iter().map(|text| ip(text)).collect())
    }

    /// Returns how many of `tries` simultaneous events are allowed.
    fn allowed(sources: &Sources, now: Instant, from: IpAddr, tries: usize) -> usize {
        (0..tries).filter(|_| sources.allows(now, from)).count()
    }

    #[test]
    fn a_source_gets_its_burst_and_then_its_rate_and_others_are_not_touched() {
        let sources = Sources::new(RATES, false);
        let now = Instant::now();
        assert_eq!(allowed(&sources, now, ip("10.0.0.1"), 50), 10);
        assert_eq!(allowed(&sources, now, ip("::ffff:10.0.0.1"), 50), 0, "the same source, IPv4-mapped");
        assert_eq!(allowed(&sources, now, ip("10.0.0.2"), 50), 10);
        assert_eq!(allowed(&sources, now + Duration::from_secs(3), ip("10.0.0.1"), 50), 3);
        assert_eq!(
            allowed(&sources, now + Duration::from_secs(3600), ip("10.0.0.1"), 50),
            10,
            "no more than the burst"
        );
    }

    #[test]
    fn an_ipv6_network_is_one_source_but_a_member_in_it_is_not_held_up() {
        let sources = Sources::new(RATES, false);
        let now = Instant::now();
        sources.set_members(&members(&["2001:db8::5"]));
        assert_eq!(allowed(&sources, now, ip("2001:db8::1"), 10), 10);
        assert_eq!(allowed(&sources, now, ip("2001:db8::2"), 10), 0);
        assert_eq!(allowed(&sources, now, ip("2001:db8:0:1::2"), 10), 10);
        assert_eq!(allowed(&sources, now, ip("2001:db8::5"), 50), 50);
    }

    #[test]
    fn members_get_a_higher_rate_per_node_and_keep_their_buckets_on_membership_change() {
        let sources = Sources::new(RATES, false);
        let now = Instant::now();
        sources.set_members(&members(&["10.0.0.2", "10.0.0.1", "10.0.0.2", "::ffff:10.0.0.2"]));
        assert_eq!(allowed(&sources, now, ip("10.0.0.1"), 1000), 100);
        assert_eq!(allowed(&sources, now, ip("10.0.0.2"), 1000), 300, "three nodes on one host");
        sources.set_members(&members(&["10.0.0.1", "10.0.0.9"]));
        assert_eq!(allowed(&sources, now, ip("10.0.0.1"), 1000), 0, "its bucket is still empty");
        assert_eq!(allowed(&sources, now, ip("10.0.0.9"), 1000), 100);
        assert_eq!(allowed(&sources, now, ip("10.0.0.2"), 1000), 10, "no longer a member");
    }

    #[test]
    fn members_that_send_within_their_rate_take_no_memory() {
        let sources = Sources::new(RATES, false);
        let start = Instant::now();
        sources.set_members(&Arc::new((0..1000).map(numbered).collect()));
        for number in 0..10_000 {
            // Each bucket is full again before the next member sends.
            assert!(sources.allows(start + Duration::from_secs(1) * number, numbered(number % 1000)));
        }
        assert!(sources.buckets.lock().busy.len() < 10);
        // When all members send at once, each has its own bucket.
        let now = start + Duration::from_secs(100_000);
        for number in 0..1000 {
            assert_eq!(allowed(&sources, now, numbered(number), 1000), 100);
        }
    }

    #[test]
    fn sources_that_come_and_go_take_no_memory() {
        let sources = Sources::new(RATES, false);
        let start = Instant::now();
        for number in 0..100 {
            assert!(sources.allows(start + Duration::from_secs(2) * number, numbered(number)));
        }
        assert_eq!(sources.buckets.lock().strangers.len(), 1);
    }

    #[test]
    fn spoofed_flood_uses_bounded_memory_and_does_not_affect_members_or_tracked_sources() {
        let sources = Sources::new(RATES, false);
        let now = Instant::now();
        sources.set_members(&members(&["10.0.0.1"]));
        assert_eq!(allowed(&sources, now, ip("10.0.0.2"), 4), 4);
        for number in 0..100_000 {
            sources.allows(now, numbered(number));
        }
        assert_eq!(sources.buckets.lock().strangers.len(), MAX_NON_MEMBERS);
        assert_eq!(allowed(&sources, now, ip("10.0.0.1"), 1000), 100);
        assert_eq!(allowed(&sources, now, ip("10.0.0.2"), 1000), 6, "it kept its bucket and remaining tokens");
        assert_eq!(allowed(&sources, now, numbered(3_000_000), 10), 0, "newcomers share one bucket");
        // A minute after the flood, the idle buckets are evicted and a new source gets its own.
        assert_eq!(allowed(&sources, now + Duration::from_secs(60), numbered(3_000_000), 50), 10);
        assert_eq!(sources.buckets.lock().strangers.len(), 1);
    }

    #[test]
    fn unknown_peers_share_a_total_limit_that_excludes_members() {
        let rates = Rates { strangers: Rate { per_second: 1.0, burst: 25 }, ..RATES };
        let sources = Sources::new(rates, false);
        let now = Instant::now();
        sources.set_members(&members(&["10.0.0.1"]));
        let total: usize = (0..10).map(|number| allowed(&sources, now, numbered(number), 10)).sum();
        assert_eq!(total, 25);
        assert_eq!(allowed(&sources, now, ip("10.0.0.1"), 1000), 100);
    }

    #[test]
    fn loopback_is_not_limited_unless_asked_for() {
        let now = Instant::now();
        for loopback in ["127.0.0.1", "127.9.9.9", "::1", "::ffff:127.0.0.1"] {
            assert_eq!(allowed(&Sources::new(RATES, false), now, ip(loopback), 5000), 5000, "{loopback}");
            assert_eq!(allowed(&Sources::new(RATES, true), now, ip(loopback), 5000), 10, "{loopback}");
        }
    }
}
