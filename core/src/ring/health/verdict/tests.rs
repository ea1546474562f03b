use super::*;
use crate::ring::health::clock::HealthTime;
use crate::ring::health::membership::MemberVerdict;
use crate::ring::health::sightings::tests::Members;
use crate::ring::{Desc, Instance, RingOptions};

const START: i64 = 1_000_000;

/// A ring of the instances `n1`, `n2` and so on, which have one token each, evenly spaced.
struct Scenario {
    instances: Vec<Instance>,
    options: RingOptions,
    monitor: HealthMonitor,
    start: Now,
    elapsed: u64,
    outage: bool,
    members: Members,
    sightings: Sightings,
}

impl Scenario {
    fn new(count: u64, replication_factor: usize) -> Self {
        let start = Now { unix: Duration::from_secs(START as u64), ..Now::read() };
        let instance = |index: u64| Instance { tokens: [((index << 32) / count) as u32].into(), ..Instance::default() };
        Self {
            instances: (0..count).map(instance).collect(),
            options: RingOptions { replication_factor, ..RingOptions::default() },
            monitor: HealthMonitor::new("r".into(), "rings/r".into(), Some("n1".into()), start),
            start,
            elapsed: 0,
            outage: false,
            members: Members::default(),
            sightings: Sightings::default(),
        }
    }

    /// Sets the last heartbeat of instance `number` to `seconds` before the start. All other instances have current
    /// heartbeats.
    fn kill(&mut self, number: usize, seconds: i64) {
        self.instances[number - 1].timestamp = START - seconds;
    }

    fn gossip(&mut self, name: &str, verdict: MemberVerdict) {
        self.members.set(name, verdict, self.start + Duration::from_secs(self.elapsed));
    }

    /// Evaluates the ring. Changes of the members count only if `elapsed` has advanced since the last call.
    fn check(&mut self) -> (RingVerdict, Vec<(RingFault, String)>) {
        let now = self.start + Duration::from_secs(self.elapsed);
        let mut desc = Desc::default();
        for (index, one) in self.instances.iter().enumerate() {
            let timestamp = if one.timestamp == 0 { now.unix_secs() } else { one.timestamp };
            desc.instances.insert(format!("n{}", index + 1).into(), Instance { timestamp, ..one.clone() });
        }
        self.sightings.update(&desc, HealthTime { now, at: now.unix, skipped_ms: 0 }, &self.members);
        let empty = Snapshot::build(&Desc::default(), &self.options, now.unix);
        let snapshot = empty.with_times(&desc, now.unix, now.unix, &self.sightings);
        self.monitor.set_failures(&self.sightings);
        (self.monitor.verdict(&snapshot, self.outage, now), self.monitor.faults(&snapshot, self.outage, now))
    }

    #[track_caller]
    fn expect(&mut self, health: Health, faults: &[RingFault], summary: &str) {
        let (verdict, found) = self.check();
        let found: Vec<RingFault> = found.into_iter().map(|(fault, _)| fault).collect();
        assert_eq!((verdict.health, &*found, &*verdict.summary), (health, faults, summary));
        assert_eq!(verdict.starting, summary.starts_with("Starting"));
    }
}

#[test]
fn each_death_worsens_the_verdict() {
    let mut ring = Scenario::new(3, 3);
    ring.expect(Health::Healthy, &[], "All 3 instances are alive. Writes work, and would survive one failure.");
    ring.kill(3, 250);
    let summary = "n3 has been dead for 4 min. Writes work; one more failure stops 100 % of them.";
    ring.expect(Health::Degraded, &[RingFault::Degraded], summary);
    assert!(ring.check().1[0].1.ends_with("`annulus ring forget r n3`"));
    ring.kill(2, 70);
    let summary = "n2 and n3 have been dead for at least 70 s. All lookups for writes and reads fail.";
    ring.expect(Health::Failing, &[RingFault::TooFewInstances], summary);
    let (_, text) = &ring.check().1[0];
    assert!(text.starts_with("1 of 3 instances are healthy, and a lookup needs 2"), "{text}");
    assert!(text.ends_with("Restart them. If they will not return, run `annulus ring forget --unhealthy r`"), "{text}");
}

#[test]
fn partial_failures_state_their_share() {
    let mut ring = Scenario::new(8, 3);
    ring.kill(3, 100);
    let summary = "n3 has been dead for 100 s. Writes work; one more failure stops up to 25 % of them.";
    ring.expect(Health::Degraded, &[RingFault::Degraded], summary);
    ring.kill(4, 100);
    let summary =
        "n3 and n4 have been dead for at least 100 s. Ring lookups fail for 25 % of writes and 25 % of reads.";
    ring.expect(Health::Failing, &[RingFault::Failing], summary);
}

#[test]
fn many_dead_instances_are_counted_and_listed_in_part() {
    let mut ring = Scenario::new(1000, 3);
    (4..=1000).for_each(|number| ring.kill(number, 86_400));
    let (verdict, faults) = ring.check();
    assert_eq!((verdict.health, verdict.dead_instances, verdict.dead.len()), (Health::Failing, 997, 100));
    let end = "994 more have been dead for at least 24 h. Ring lookups fail for 99.7 % of writes and 99.7 % of reads.";
    assert!(verdict.summary.ends_with(end), "{}", verdict.summary);
    assert!(faults[0].1.ends_with("`annulus ring forget --unhealthy r`"), "{faults:?}");
}

#[test]
fn one_replica_is_healthy_until_an_instance_dies() {
    let mut ring = Scenario::new(4, 1);
    ring.expect(Health::Healthy, &[], "All 4 instances are alive. Writes work; one failure stops up to 25 % of them.");
    ring.kill(2, -7200);
    let summary = "n2 counts as dead, because its heartbeat has an invalid time. Ring lookups fail for 25 % of writes \
                   and 25 % of reads.";
    ring.expect(Health::Failing, &[RingFault::Failing], summary);
}

#[test]
fn starting_ring_waits_for_one_heartbeat_timeout() {
    let mut ring = Scenario::new(1, 3);
    ring.elapsed = 12;
    let summary = "Starting: waiting for 2 more instances (1 of 3 ACTIVE), for 12 s so far and up to 48 s more. All \
                   lookups for writes and reads fail.";
    ring.expect(Health::Degraded, &[], summary);
    ring.elapsed = 61;
    let summary = "The ring has only 1 instance with tokens for 3 replicas. All lookups for writes and reads fail.";
    ring.expect(Health::Failing, &[RingFault::TooFewInstances], summary);
    assert!(ring.check().1[0].1.contains("ring key \"rings/r\""));
}

/// Returns a ring in gossip whose instances n3 to n5 have just stopped.
fn with_silent_majority() -> Scenario {
    let mut ring = Scenario::new(5, 3);
    ring.sightings = Sightings::with_gossip_deaths(ring.options.heartbeat_timeout);
    ["n1", "n2", "n3", "n4", "n5"].into_iter().for_each(|name| ring.gossip(name, MemberVerdict::Alive));
    (3..=5).for_each(|number| ring.kill(number, 5));
    ring
}

#[test]
fn a_further_death_does_not_improve_the_verdict() {
    let mut ring = with_silent_majority();
    ring.gossip("n3", MemberVerdict::Failed);
    ring.gossip("n4", MemberVerdict::Failed);
    assert_eq!(ring.check().1, [], "they may be restarting");
    ring.elapsed = 3;
    assert_eq!(ring.check().1[0].0, RingFault::Failing);
    ring.elapsed = 4;
    ring.gossip("n5", MemberVerdict::Failed);
    assert_eq!(ring.check().0.health, Health::Failing);
}

#[test]
fn dead_majority_is_never_healthy_although_lookups_still_use_it() {
    let mut ring = with_silent_majority();
    ["n3", "n4", "n5"].into_iter().for_each(|name| ring.gossip(name, MemberVerdict::Failed));
    ring.check();
    ring.elapsed = 4;
    let summary = "Gossip has declared n3, n4 and n5 dead, unless this node is cut off. Lookups still return those \
                   instances, so requests may fail.";
    ring.expect(Health::Degraded, &[RingFault::Degraded], summary);
    ring.members.by_name.clear();
    ring.elapsed = 50;
    ring.expect(Health::Degraded, &[RingFault::Degraded], summary);
    ring.elapsed = 60;
    assert_eq!(ring.check().0.health, Health::Failing);
}

#[test]
fn instance_that_only_sends_is_named_until_it_may_be_a_member_again() {
    for is_renamed in [false, true] {
        let mut ring = Scenario::new(5, 3);
        ring.gossip("n2", MemberVerdict::Failed);
        assert_eq!(ring.check().0.health, Health::Degraded);
        let summary = "Gossip cannot reach n2, whose heartbeats still arrive. Lookups still return that instance, so \
                       requests may fail.";
        for elapsed in [5, 600] {
            ring.elapsed = elapsed;
            ring.expect(Health::Degraded, &[RingFault::Degraded], summary);
            assert_eq!(ring.check().0.unreachable, ["n2"]);
            assert!(ring.check().1[0].1.contains("firewall"));
            ring.members.by_name.clear();
        }
        ring.elapsed += 1;
        match is_renamed {
            true => ring.members.may_have_returned = true,
            false => {
                ring.gossip("n2", MemberVerdict::Alive);
                ring.expect(Health::Degraded, &[RingFault::Degraded], summary);
                ring.elapsed += 20;
            }
        }
        assert_eq!(ring.check().0.health, Health::Healthy);
    }
}

#[test]
fn restarted_instance_is_healthy_as_soon_as_its_member_returns() {
    let mut ring = Scenario::new(3, 3);
    ring.gossip("n3", MemberVerdict::Failed);
    ring.check();
    ring.elapsed = 25;
    assert_eq!(ring.check().0.health, Health::Degraded);
    ring.gossip("n3", MemberVerdict::Alive);
    ring.elapsed = 26;
    assert_eq!(ring.check().0.health, Health::Healthy);
}

#[test]
fn graceful_stop_is_no_fault_for_one_heartbeat_timeout() {
    let mut ring = Scenario::new(3, 3);
    ring.sightings = Sightings::with_gossip_deaths(ring.options.heartbeat_timeout);
    ring.check();
    ring.kill(3, 2);
    ring.instances[2].state = InstanceState::Leaving;
    ring.elapsed = 1;
    ring.gossip("n3", MemberVerdict::Left);
    ring.expect(Health::Degraded, &[], "n3 stopped 3 s ago. Writes work; one more failure stops 100 % of them.");
    ring.elapsed = 60;
    let summary = "n3 stopped 62 s ago. Writes work; one more failure stops 100 % of them.";
    ring.expect(Health::Degraded, &[RingFault::Degraded], summary);
}

#[test]
fn quorum_lost_without_a_crash_is_no_fault_for_one_heartbeat_timeout() {
    let mut ring = Scenario::new(1, 1);
    ring.elapsed = 600;
    ring.check();
    ring.instances[0].state = InstanceState::Leaving;
    let (verdict, faults) = ring.check();
    assert_eq!((verdict.health, faults), (Health::Failing, vec![]));
    ring.instances.clear();
    ring.elapsed = 659;
    ring.expect(Health::Failing, &[], "The ring is empty. All lookups for writes and reads fail.");
    ring.elapsed = 660;
    ring.expect(
        Health::Failing,
        &[RingFault::TooFewInstances],
        "The ring is empty. All lookups for writes and reads fail.",
    );
}

#[test]
fn forgetting_the_dead_does_not_clear_the_fault_of_a_ring_that_still_fails() {
    let mut ring = Scenario::new(3, 3);
    ring.check();
    (2..=3).for_each(|number| ring.kill(number, 70));
    ring.check();
    ring.instances.truncate(1);
    assert_eq!(ring.check().1[0].0, RingFault::TooFewInstances);
}

#[test]
fn restarted_fleet_waits_only_for_instances_that_stopped_gracefully() {
    let mut ring = Scenario::new(3, 3);
    ring.kill(1, 300);
    ring.kill(2, 300);
    assert_eq!(ring.check().0.health, Health::Failing);
    ring.instances[1].state = InstanceState::Leaving;
    let summary = "Starting: waiting for n1 and n2 to become ACTIVE, for 0 s so far and up to 60 s more. All lookups \
                   for writes and reads fail.";
    ring.expect(Health::Degraded, &[], summary);
}

#[test]
fn lost_redundancy_is_degraded_without_a_fault() {
    let mut ring = Scenario::new(3, 3);
    ring.check();
    ring.instances[2].state = InstanceState::Leaving;
    ring.expect(Health::Degraded, &[], "n3 is LEAVING. Writes work; one failure stops 100 % of them.");
    ring.instances.pop();
    let summary =
        "The ring has only 2 instances with tokens for 3 replicas. Writes work; one failure stops 100 % of them.";
    ring.expect(Health::Degraded, &[], summary);
}

#[test]
fn too_few_zones_become_a_fault_after_one_heartbeat_timeout() {
    let mut ring = Scenario::new(4, 3);
    ring.options.zone_awareness = true;
    ring.instances.iter_mut().zip(["a", "b", "a", "b"]).for_each(|(one, zone)| one.zone = zone.into());
    let (verdict, faults) = ring.check();
    assert!(verdict.summary.starts_with("Starting: waiting for instances in 1 more zone,") && faults.is_empty());
    ring.elapsed = 61;
    let summary = "The ring has only 2 zones for 3 replicas. Writes work; one failure stops up to 50 % of them.";
    ring.expect(Health::Degraded, &[RingFault::TooFewZones], summary);
}

#[test]
fn read_only_instances_fail_the_ring_once_shards_lack_a_quorum() {
    // Instances fill zones in groups of three. In the zone-aware case, the sixth read-only instance therefore leaves
    // two zones without a writable instance.
    for (count, replicas, zone_awareness, read_only) in [(3, 3, false, 2), (9, 3, true, 6), (2, 1, false, 2)] {
        let mut ring = Scenario::new(count, replicas);
        ring.options.zone_awareness = zone_awareness;
        for (index, one) in ring.instances.iter_mut().enumerate() {
            one.zone = format!("zone-{}", index / 3).into();
            one.read_only = index < read_only - 1;
        }
        assert_eq!(ring.check().0.health, Health::Healthy);
        ring.instances[read_only - 1].read_only = true;
        let summary = format!(
            "All {count} instances are alive. All writes to tenants' shards fail, because too many instances are \
             read-only."
        );
        ring.expect(Health::Failing, &[], &summary);
        ring.elapsed = 60;
        ring.expect(Health::Failing, &[RingFault::Failing], &summary);
        assert!(ring.check().1[0].1.ends_with("Make more instances writable, or add instances"));
    }
}

#[test]
fn dead_instance_does_not_count_towards_the_quorum_of_shards() {
    let mut ring = Scenario::new(3, 3);
    ring.instances[0].read_only = true;
    ring.kill(3, 100);
    let summary =
        "n3 has been dead for 100 s. All writes to tenants' shards fail, because too many instances are read-only.";
    ring.expect(Health::Failing, &[RingFault::Failing], summary);
}

#[test]
fn store_outage_is_never_healthy_and_raises_no_fault_of_its_own() {
    let outage = "The store is unreachable or rejects heartbeats, so failures go unnoticed.";
    let mut ring = Scenario::new(3, 3);
    ring.outage = true;
    ring.expect(Health::Degraded, &[], &format!("{outage} Lookups use the last known ring."));
    ring.instances.clear();
    ring.expect(Health::Failing, &[], &format!("{outage} The ring is empty. All lookups for writes and reads fail."));
}

#[test]
fn instances_with_one_address_count_as_one() {
    for addresses in [["Svc:80", "svc:80", "svc:81"], ["[fd00::1]:80", "[fd00:0::1]:80", "[fd00::2]:80"]] {
        let mut ring = Scenario::new(3, 3);
        ring.instances.iter_mut().zip(addresses).for_each(|(one, address)| one.addr = address.into());
        let cause = format!("n1 and n2 have the same address, {}, and count as one instance.", addresses[0]);
        let summary = format!("{cause} Writes work; one failure stops 100 % of them.");
        ring.expect(Health::Degraded, &[], &summary);
        ring.elapsed = 15;
        ring.expect(Health::Degraded, &[RingFault::SharedAddress], &summary);
    }
}

#[test]
fn reusing_the_address_of_a_crashed_instance_is_not_sharing_it() {
    let mut ring = Scenario::new(4, 3);
    ring.instances[2..].iter_mut().for_each(|one| one.addr = "10.0.0.3:80".into());
    ring.kill(3, 1);
    for elapsed in 0..120 {
        ring.elapsed = elapsed;
        assert!(ring.check().1.iter().all(|(fault, _)| *fault != RingFault::SharedAddress), "after {elapsed} s");
    }
}

#[test]
fn a_node_that_lost_its_address_does_not_advise_forgetting_its_peers() {
    let mut ring = Scenario::new(3, 3);
    (2..=3).for_each(|number| ring.kill(number, 70));
    for lost in [true, false] {
        ring.monitor.set_suspect(if lost { Suspect::OwnAddress } else { Suspect::Instances });
        let (_, text) = &ring.check().1[0];
        assert_eq!((text.contains("advertised address"), text.contains("forget")), (lost, !lost), "{text}");
    }
}

#[test]
fn a_node_that_misses_updates_does_not_advise_forgetting_an_instance() {
    let mut ring = Scenario::new(3, 3);
    ring.kill(3, 70);
    ring.monitor.set_suspect(Suspect::OwnNetwork);
    let (_, text) = &ring.check().1[0];
    assert!(text.contains("MTU") && !text.contains("forget"), "{text}");
}

#[test]
fn the_store_is_suspected_only_if_several_instances_stop_together() {
    for (ages, is_suspected) in [(&[70][..], false), (&[70, 500], false), (&[55, 65, 500], true)] {
        let mut ring = Scenario::new(ages.len() as u64, 1);
        ages.iter().enumerate().for_each(|(index, age)| ring.kill(index + 1, *age));
        ring.monitor.was_healthy = true;
        let (_, text) = &ring.check().1[0];
        assert_eq!((text.contains("store"), text.contains("forget")), (is_suspected, !is_suspected), "{text}");
    }
}

#[test]
fn owners_of_partitions_need_neither_tokens_nor_a_zone_for_each_replica() {
    let mut ring = Scenario::new(4, 3);
    ring.options.zone_awareness = true;
    for (one, zone) in ring.instances.iter_mut().zip(["a", "b", "a", "b"]) {
        one.tokens = Arc::default();
        one.zone = zone.into();
    }
    ring.monitor.set_owns_partitions(true);
    for elapsed in [0, 300] {
        ring.elapsed = elapsed;
        ring.expect(Health::Healthy, &[], "All 4 instances are alive. A partition ring places the keys.");
    }
    ring.kill(2, 0);
    let summary = "n2 has been dead for 5 min. A partition ring places the keys.";
    ring.expect(Health::Degraded, &[RingFault::Degraded], summary);
    for number in [1, 3, 4] {
        ring.kill(number, 0);
    }
    assert_eq!(ring.check().0.health, Health::Failing);
}

#[test]
fn an_instance_that_only_sends_stays_in_the_lookups_while_gossip_admits_it_and_declares_it_dead() {
    let mut ring = Scenario::new(5, 3);
    ring.sightings = Sightings::with_gossip_deaths(ring.options.heartbeat_timeout);
    let failed = MemberVerdict::Failed;
    for (elapsed, verdict) in [(0, failed), (5, failed), (15, failed), (16, MemberVerdict::Alive), (22, failed)] {
        ring.elapsed = elapsed;
        ring.gossip("n2", verdict);
        ring.check();
    }
    let (verdict, faults) = ring.check();
    assert_eq!((verdict.dead_instances, verdict.unreachable), (0, vec!["n2".to_owned()]));
    assert!(faults[0].1.contains("firewall") && !faults[0].1.contains("forget"), "{faults:?}");
}
