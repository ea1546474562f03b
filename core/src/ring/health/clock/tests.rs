use super::*;

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);

/// A health clock that is read once a second.
struct Ticking {
    clock: HealthClock,
    now: Now,
}

impl Ticking {
    fn new() -> Self {
        let mut ticking = Self { clock: HealthClock::new(SECOND * 15, MINUTE), now: Now::read() };
        ticking.clock.store_seen(ticking.now);
        ticking
    }

    fn pass(&mut self, seconds: u32) -> HealthTime {
        for _ in 0..seconds {
            self.now = self.now + SECOND;
            self.clock.read(self.now);
        }
        self.clock.read(self.now)
    }
}

#[test]
fn follows_the_wall_clock_while_the_store_is_reachable() {
    let mut ticking = Ticking::new();
    let time = ticking.pass(500);
    assert_eq!((time.at, time.skipped_ms), (ticking.now.unix, 0));
}

#[test]
fn stands_still_from_the_last_contact_and_then_skips_each_outage_once() {
    let mut ticking = Ticking::new();
    for outages in 1..=3 {
        let contact = ticking.now;
        ticking.pass(5);
        ticking.clock.store_lost(ticking.now);
        ticking.pass(95);
        ticking.clock.store_lost(ticking.now);
        assert_eq!(ticking.pass(500).at, contact.unix);
        assert_eq!(ticking.clock.stopped_for(), Some(MINUTE * 10));
        ticking.clock.store_seen(ticking.now);
        let time = ticking.pass(0);
        assert_eq!((time.at, time.skipped_ms), (ticking.now.unix, 600_000 * outages));
    }
}

#[test]
fn a_brief_failure_counts_only_from_when_it_was_noticed() {
    let mut ticking = Ticking::new();
    for failures in 1..=3 {
        let noticed = ticking.pass(15);
        ticking.clock.store_lost(ticking.now);
        assert_eq!(ticking.pass(1).at, noticed.at);
        ticking.clock.store_seen(ticking.now);
        assert_eq!(ticking.pass(0).skipped_ms, 1000 * failures);
    }
}

#[test]
fn skips_pauses_suspensions_and_steps() {
    // A stopped process misses time on both clocks, but a suspended machine only on the wall clock.
    for (mono, unix, skipped_ms, pause) in
        [(60, 60, 59_000, Some(MINUTE)), (1, 60, 59_000, Some(MINUTE)), (3, 3, 0, None)]
    {
        let mut ticking = Ticking::new();
        ticking.now = Now { mono: ticking.now.mono + SECOND * mono, unix: ticking.now.unix + SECOND * unix };
        assert_eq!(ticking.pass(0).skipped_ms, skipped_ms);
        assert_eq!((ticking.clock.take_pause(), ticking.clock.take_pause()), (pause, None));
    }
    let mut ticking = Ticking::new();
    ticking.now.unix -= MINUTE;
    assert_eq!((ticking.pass(1).skipped_ms, ticking.clock.take_pause()), (-60_000, None));
}

#[test]
fn a_pause_that_ends_in_an_outage_counts_once() {
    let mut ticking = Ticking::new();
    ticking.now = ticking.now + MINUTE;
    ticking.clock.store_lost(ticking.now);
    ticking.pass(30);
    ticking.clock.store_seen(ticking.now);
    assert_eq!(ticking.pass(0).skipped_ms, 90_000);
}

#[test]
fn stops_at_the_last_write_if_local_writes_fail_and_no_others_arrive() {
    let mut ticking = Ticking::new();
    for _ in 0..10 {
        ticking.clock.own_heartbeat(false, ticking.now);
        assert_eq!(ticking.pass(15).at, ticking.now.unix, "other instances still write");
        ticking.clock.heartbeat_seen(ticking.now);
    }
    let last_write = ticking.now;
    ticking.pass(21);
    assert!(ticking.clock.heartbeats_overdue() && ticking.clock.stopped_for().is_none());
    assert_eq!(ticking.pass(79).at, last_write.unix);

    // An outage in between neither ends the stall nor counts twice.
    ticking.clock.store_lost(ticking.now);
    assert_eq!(ticking.pass(100).at, last_write.unix);
    ticking.clock.store_seen(ticking.now);
    ticking.pass(100);
    ticking.clock.own_heartbeat(true, ticking.now);
    ticking.clock.store_lost(ticking.now);
    ticking.clock.store_seen(ticking.now);
    let time = ticking.pass(0);
    assert_eq!((time.at, time.skipped_ms), (ticking.now.unix, 300_000));
}
