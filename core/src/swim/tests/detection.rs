//! How long clusters take to detect a crash. The scenarios are those of the benchmark `membership`, in virtual time.
//!
//! `scripts/soak detection` runs enough clusters to print the distributions in `benches/README.md`.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::harness::{Net, Node};
use super::secs;
use crate::swim::{Input, MemberEvent, SwimConfig};
use crate::test_support::seeds::{assert_total, repetitions, seeds};
use crate::wire::message::NodeName;

/// The members of the scenario with stalls. Later victims continue the sequence.
const HEALTHY: Range<usize> = 0..24;
const STALLED: Range<usize> = 24..32;
const VICTIMS: Range<usize> = 32..36;

const KILLS: usize = 55;
const KILL_INTERVAL: Duration = secs(8);
const SUSPENDED: Duration = secs(48);

/// How long a stalled member runs between stalls. It is enough for one push/pull.
const RUNNING: Duration = Duration::from_millis(30);

/// A member's crash.
struct Kill {
    victim: NodeName,
    at: Duration,
}

impl Kill {
    fn new(net: &mut Net, victim: usize) -> Self {
        net.nodes[victim].up = false;
        Self { victim: net.nodes[victim].name.clone(), at: net.elapsed() }
    }

    /// Returns the observer's events about the victim since the kill, each with its delay.
    fn events<'a>(&'a self, observer: &'a Node) -> impl Iterator<Item = (Duration, &'a MemberEvent)> {
        observer.events.iter().filter_map(|(at, event)| match event {
            MemberEvent::Joined(member) | MemberEvent::Suspected(member) | MemberEvent::Failed(member)
                if member.name == self.victim && *at > self.at =>
            {
                Some((*at - self.at, event))
            }
            _ => None,
        })
    }

    fn suspected_after(&self, observer: &Node) -> Option<Duration> {
        self.events(observer).find(|(_, event)| matches!(event, MemberEvent::Suspected(_))).map(|(delay, _)| delay)
    }

    fn failed_after(&self, observer: &Node) -> Option<Duration> {
        self.events(observer).find(|(_, event)| matches!(event, MemberEvent::Failed(_))).map(|(delay, _)| delay)
    }

    /// Returns whether the observer listed the victim at the time of the kill.
    fn is_known_to(&self, observer: &Node) -> bool {
        observer.events.iter().any(
            |(at, event)| matches!(event, MemberEvent::Joined(member) if member.name == self.victim && *at <= self.at),
        )
    }

    /// Returns whether the observer listed the victim as alive again after its death.
    fn is_revived_at(&self, observer: &Node) -> bool {
        let mut since_death = self.events(observer).skip_while(|(_, event)| !matches!(event, MemberEvent::Failed(_)));
        since_death.any(|(_, event)| matches!(event, MemberEvent::Joined(_)))
    }
}

/// Measured times, in ascending order.
struct Times(Vec<Duration>);

impl Times {
    fn new(mut times: Vec<Duration>) -> Self {
        times.sort();
        Self(times)
    }

    fn percentile(&self, percent: usize) -> Duration {
        self.0[(self.0.len() - 1) * percent / 100]
    }

    fn print(&self, title: &str) {
        let cells = [0, 50, 90, 99, 100].map(|percent| format!("p{percent} {:.2?}", self.percentile(percent)));
        println!("{title}, {} kills: {}", self.0.len(), cells.join(", "));
    }
}

/// Returns a cluster whose members joined at the same moment, `age` ago.
fn settled(seed: u64, count: usize, age: Duration) -> Net {
    let mut net = Net::unjoined(seed, count, &SwimConfig::lan());
    net.join_all_to_first();
    net.run(age);
    net
}

/// Runs a cluster in which some members stall repeatedly, and others are killed and replaced.
fn kill_beside_stalls(seed: u64) -> (Net, Vec<Kill>) {
    let mut net = settled(seed, VICTIMS.end, secs(35));
    let mut rng = SmallRng::seed_from_u64(seed);
    let mut victims: VecDeque<usize> = VICTIMS.collect();
    let mut kills = Vec::new();
    let mut next_kill = net.elapsed() + KILL_INTERVAL;
    let end = net.elapsed() + KILL_INTERVAL * KILLS as u32 + secs(60);
    for node in &mut net.nodes[STALLED] {
        node.stalled_until = net.now.mono + SUSPENDED + Duration::from_millis(rng.random_range(0..320));
    }
    while net.elapsed() < end {
        net.run(RUNNING / 3);
        for node in &mut net.nodes[STALLED] {
            if net.now.mono >= node.stalled_until + RUNNING {
                node.stalled_until = net.now.mono + SUSPENDED;
            }
        }
        if net.elapsed() >= next_kill && kills.len() < KILLS {
            next_kill += KILL_INTERVAL;
            kills.push(Kill::new(&mut net, victims.pop_front().unwrap()));
            let index = net.nodes.len();
            victims.push_back(net.add(&format!("n{index}"), 7000 + index as u16, &SwimConfig::lan()));
            let seeds = vec![net.nodes[0].addr];
            net.input(index, Input::Join { id: 1, seeds });
        }
    }
    (net, kills)
}

mod slow {
    use super::*;

    #[test]
    fn a_hundred_nodes_detect_a_kill_one_minimum_suspicion_after_the_first_failed_probe() {
        let mut until_suspected = Vec::new();
        let mut until_detected = Vec::new();
        for seed in seeds(0..repetitions(3, 200)) {
            let mut net = settled(seed, 100, secs(125));
            let kill = Kill::new(&mut net, 99);
            while net.nodes[..99].iter().any(|observer| kill.failed_after(observer).is_none()) {
                assert!(net.elapsed() < kill.at + secs(60), "a node has not detected the kill");
                net.run(secs(1));
            }
            let observers = &net.nodes[..99];
            let suspected = observers.iter().filter_map(|observer| kill.suspected_after(observer)).min().unwrap();
            let detected = observers.iter().map(|observer| kill.failed_after(observer).unwrap()).max().unwrap();
            assert!(detected >= suspected + secs(8), "suspected after {suspected:?}, detected after {detected:?}");
            until_suspected.push(suspected);
            until_detected.push(detected);
        }
        let since_suspected = until_detected.iter().zip(&until_suspected).map(|(end, start)| *end - *start).collect();
        let since_suspected = Times::new(since_suspected);
        let until_suspected = Times::new(until_suspected);
        until_suspected.print("kill to first suspicion");
        since_suspected.print("first suspicion to detection by all");
        Times::new(until_detected).print("kill to detection by all");
        // The wait for the first probe is exponential, with a median of 0.7 s. The probe then takes 1 s to fail.
        assert_total!(until_suspected.percentile(50) < secs(4));
        assert_total!(since_suspected.percentile(90) < secs(9));
    }

    #[test]
    fn stalled_members_neither_delay_nor_undo_the_detection_of_a_kill() {
        let mut until_detected = Vec::new();
        let mut unknown = 0;
        let mut revived = 0;
        for seed in seeds(0..repetitions(1, 20)) {
            let (net, kills) = kill_beside_stalls(seed);
            let observers = &net.nodes[HEALTHY];
            for kill in kills {
                let (aware, unaware): (Vec<&Node>, Vec<&Node>) =
                    observers.iter().partition(|observer| kill.is_known_to(observer));
                until_detected
                    .extend(aware.iter().map(|observer| kill.failed_after(observer).unwrap_or(Duration::MAX)).max());
                unknown += usize::from(!unaware.is_empty());
                revived += usize::from(observers.iter().any(|observer| kill.is_revived_at(observer)));
                for observer in unaware {
                    let delay = kill.failed_after(observer);
                    println!(
                        "seed {seed}: {} did not know {}, and reported it after {delay:?}",
                        observer.name, kill.victim
                    );
                }
            }
        }
        let until_detected = Times::new(until_detected);
        until_detected.print("kill to detection by all that knew the victim");
        println!("victims unknown to a healthy member: {unknown}; victims revived: {revived}");
        // Allow the longest suspicion, of about 39 s, and some time for the first probe.
        assert!(until_detected.percentile(100) < secs(50));
        assert_total!(until_detected.percentile(90) < secs(12));
        assert_eq!(revived, 0);
    }
}
