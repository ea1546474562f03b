#![allow(clippy::unwrap_used)]

use super::*;
use crate::kv::{Codec, Mergeable, Value};
use crate::ring::RingRules;
use InstanceState::{Active, Joining, Leaving, Left, Pending, Unknown};
use rand::SeedableRng;

mod auto_forget;
mod clocks;
mod hand_over;
mod names;
mod others;
mod shutdown;

const SECOND: Duration = Duration::from_secs(1);

/// One instance and a store in virtual time. Like all Annulus stores, the store keeps tombstones.
struct World {
    now: Now,
    start: Now,
    core: Lifecycle,
    store: Desc,
    /// Whether store operations fail, and whether a failed write is applied anyway.
    down: bool,
    writes_when_down: bool,
    /// Each edit that ran, with its time.
    edits: Vec<(Duration, Action)>,
    told: Vec<Output>,
}

impl World {
    fn new(config: LifecycleConfig, store: Desc) -> Self {
        let start = Now { unix: SECOND * 1000, ..Now::read() };
        let core = Lifecycle::new(config, SmallRng::seed_from_u64(1), start);
        Self { now: start, start, core, store, down: false, writes_when_down: false, edits: vec![], told: vec![] }
    }

    fn running(mut config: LifecycleConfig) -> Self {
        config.num_tokens = 4;
        let mut world = Self::new(config, Desc::default());
        world.pass(SECOND);
        assert_eq!(world.core.state(), Active);
        world.observe();
        world
    }

    fn give(&mut self, input: Input) {
        self.core.handle(self.now, input);
        while let Some(output) = self.core.poll_output() {
            match output {
                Output::Cas { id, edit } => {
                    self.edits.push((self.now.mono - self.start.mono, edit.action.clone()));
                    let (result, findings) = self.cas(&edit);
                    self.core.handle(self.now, Input::CasDone { id, result, findings: Box::new(findings) });
                }
                other => self.told.push(other),
            }
        }
    }

    fn cas(&mut self, edit: &Edit) -> (Result<Option<Instance>, String>, Findings) {
        let written = !self.down || self.writes_when_down;
        let Outcome { desc, findings } = edit.run(Some(&self.store), self.now);
        if let Some(new) = desc.filter(|_| written) {
            // Applying the edit again must give the same result, because a compare-and-swap may rerun its callback.
            assert_eq!(edit.apply(Some(&self.store), self.now).as_ref(), Some(&new));
            let codec = RingRules::default().codec();
            let stored = Value::new(self.store.clone());
            if let Some(delta) = codec.delta(&Value::new(new.clone()), Some(&stored), self.now).unwrap() {
                let joined = codec.join(&stored, &delta, self.now).unwrap().value;
                self.store = joined.downcast_ref::<Desc>().unwrap().clone();
            }
            // The edit's entries are newer than the stored ones, so they must be stored unchanged.
            for (id, entry) in &new.instances {
                assert_eq!(self.store.instances.get(id), Some(entry));
            }
        }
        let stored = self.store.instances.get(&edit.id).cloned();
        (if self.down { Err("down".into()) } else { Ok(stored) }, findings)
    }

    /// Advances time from one deadline to the next.
    fn pass(&mut self, duration: Duration) {
        let end = self.now + duration;
        let mut steps = 0;
        while let Some(at) = self.core.next_deadline().filter(|at| *at <= end.mono) {
            steps += 1;
            assert!(steps < 10_000, "the core busy-loops at {:?}", self.now.mono - self.start.mono);
            self.now = self.now + at.saturating_duration_since(self.now.mono);
            self.give(Input::Tick);
        }
        self.now = self.now + end.mono.saturating_duration_since(self.now.mono);
    }

    fn own(&self) -> &Instance {
        &self.store.instances["me"]
    }

    fn states(&self) -> Vec<InstanceState> {
        let state = |told: &Output| if let Output::StateChanged { to, .. } = told { Some(*to) } else { None };
        self.told.iter().filter_map(state).collect()
    }

    fn observe(&mut self) {
        let desc = self.store.clone();
        self.give(Input::Observed { desc });
    }
}

fn config() -> LifecycleConfig {
    LifecycleConfig { zone: "z".into(), num_tokens: 4, ..LifecycleConfig::new("me", "me:1") }
}

fn entry(state: InstanceState, timestamp: i64, tokens: &[u32]) -> Instance {
    let mut entry = Instance { state, timestamp, tokens: tokens.into(), addr: "old".into(), ..Instance::default() };
    entry.normalize();
    entry
}

fn ring<const N: usize>(entries: [(&str, Instance); N]) -> Desc {
    Desc { instances: entries.into_iter().map(|(id, entry)| (id.into(), entry)).collect(), ..Desc::default() }
}

#[test]
fn a_new_instance_registers_waits_observes_and_becomes_active() {
    let config = LifecycleConfig { join_after: SECOND * 10, observe_period: SECOND * 20, ..config() };
    let mut world = World::new(config, ring([("other", entry(Active, 1000, &[1, 2]))]));
    world.pass(Duration::ZERO);
    assert_eq!((world.own().state, world.own().tokens.len()), (Pending, 0));
    assert_eq!((&*world.own().addr, &*world.own().zone, world.own().registered_timestamp), ("me:1", "z", 1000));
    world.pass(SECOND * 9);
    assert_eq!(world.own().state, Pending);
    world.pass(SECOND * 2);
    assert_eq!((world.own().state, world.own().tokens.len()), (Joining, 4));
    world.pass(SECOND * 18);
    assert_eq!(world.own().state, Joining);
    world.pass(SECOND * 2);
    assert_eq!(world.own().state, Active);
    assert_eq!(world.states(), [Joining, Active]);
    assert_eq!(world.core.tokens(), &*world.own().tokens);
    assert!(world.told.contains(&Output::SaveTokens(world.own().tokens.to_vec())));
    assert_eq!(*world.store.instances["other"].tokens, [1, 2]);
}

#[test]
fn state_changes_within_one_second_get_increasing_timestamps() {
    // With `join_after` at zero, the registration and the tokens are written in the same second.
    let mut world = World::new(config(), Desc::default());
    world.pass(Duration::ZERO);
    assert_eq!((world.own().state, world.own().timestamp), (Active, 1001));
    world.give(Input::Shutdown);
    assert_eq!((world.own().state, world.edits.len()), (Left, 4));
    assert_eq!(world.own().timestamp, 1003);
}

#[test]
fn heartbeats_have_ten_percent_jitter() {
    let mut world = World::running(config());
    world.edits.clear();
    world.pass(SECOND * 500);
    let pauses: Vec<Duration> = world.edits.windows(2).map(|pair| pair[1].0 - pair[0].0).collect();
    assert!((90..=112).contains(&pauses.len()), "{}", pauses.len());
    let least = pauses.iter().min().unwrap();
    let most = pauses.iter().max().unwrap();
    assert!(*least >= SECOND * 9 / 2 && *most <= SECOND * 11 / 2, "{least:?} {most:?}");
    assert!(*most - *least > SECOND / 2);
    assert!(world.now.unix_secs() - world.own().timestamp <= 6);
}

#[test]
fn tokens_from_the_file_make_a_complete_instance_active_at_once_and_are_topped_up_otherwise() {
    let complete = LifecycleConfig { tokens: vec![7, 5, 3, 1], ..config() };
    let mut world = World::new(complete, Desc::default());
    world.pass(Duration::ZERO);
    assert_eq!((world.own().state, &*world.own().tokens), (Active, &[1, 3, 5, 7][..]));
    assert!(!world.told.iter().any(|told| matches!(told, Output::SaveTokens(_))), "the tokens are already in the file");

    let partial = LifecycleConfig { tokens: vec![7, 5], join_after: SECOND, ..config() };
    let mut world = World::new(partial, Desc::default());
    world.pass(Duration::ZERO);
    assert_eq!((world.own().state, &*world.own().tokens), (Pending, &[5, 7][..]));
    world.pass(SECOND);
    assert_eq!((world.own().state, world.own().tokens.len()), (Active, 4));
    assert!(world.own().tokens.starts_with(&[5, 7]));
}

#[test]
fn restart_adopts_the_existing_entry_in_each_state() {
    let restart = |found: Instance| {
        let found = Instance { read_only: true, read_only_updated_timestamp: 40, versions: [(1, 1)].into(), ..found };
        // The tokens file is ignored when the ring has an entry.
        let tokens = vec![100, 101, 102, 103];
        let config = LifecycleConfig { tokens, join_after: SECOND * 3600, versions: [(1, 2)].into(), ..config() };
        let mut world = World::new(config, ring([("me", found)]));
        world.pass(Duration::ZERO);
        let own = world.own().clone();
        assert_eq!((&*own.addr, &*own.zone, own.timestamp), ("me:1", "z", 1000));
        assert_eq!((own.registered_timestamp, own.read_only, own.read_only_updated_timestamp), (0, true, 40));
        assert_eq!(own.versions, [(1, 2)].into());
        assert_eq!(world.core.state(), own.state);
        (own.state, own.tokens.to_vec())
    };
    assert_eq!(restart(entry(Active, 500, &[1, 2, 3, 4])), (Active, vec![1, 2, 3, 4]));
    assert_eq!(restart(entry(Pending, 500, &[1])), (Pending, vec![1]));
    assert_eq!(restart(entry(Joining, 500, &[1, 2, 3, 4])), (Pending, vec![1, 2, 3, 4]));
    assert_eq!(restart(entry(Unknown(5), 500, &[1, 2, 3, 4])), (Pending, vec![1, 2, 3, 4]));
    assert_eq!(restart(entry(Leaving, 500, &[1, 2, 3, 4])), (Active, vec![1, 2, 3, 4]));
    // Restart with a different number of tokens than the stored entry has.
    for serving in [Active, Leaving] {
        let (state, tokens) = restart(entry(serving, 500, &[1, 2]));
        assert!(state == Active && tokens.len() == 4 && tokens.starts_with(&[1, 2]), "{tokens:?}");
        let (state, tokens) = restart(entry(serving, 500, &[1, 2, 3, 4, 5, 6, 7, 8, 9]));
        assert!(state == Active && tokens.len() == 4 && tokens != [1, 2, 3, 4], "{tokens:?}");
    }
    let (state, tokens) = restart(entry(Active, 500, &[]));
    assert!(state == Active && tokens.len() == 4);
}

#[test]
fn a_restart_while_joining_goes_on_to_active() {
    // The new entry must be newer, even if the existing heartbeat is from the current second.
    for timestamp in [500, 1000, 1500] {
        let mut world = World::new(config(), ring([("me", entry(Joining, timestamp, &[1, 2, 3, 4]))]));
        world.pass(SECOND);
        assert_eq!((world.own().state, &*world.own().tokens), (Active, &[1, 2, 3, 4][..]));
    }
}

#[test]
fn restart_over_a_tombstone_registers_afresh_with_a_newer_timestamp() {
    let buried = Instance { registered_timestamp: 1, ..entry(Left, 2500, &[]) };
    let mut world = World::new(config(), ring([("me", buried)]));
    world.pass(SECOND);
    assert_eq!((world.own().state, world.own().registered_timestamp), (Active, 1000));
    assert!(world.own().timestamp > 2500);
}

#[test]
fn tokens_lost_to_a_conflict_while_joining_are_replaced() {
    let mut world = World::new(LifecycleConfig { observe_period: SECOND * 10, ..config() }, Desc::default());
    world.pass(SECOND);
    let first = world.own().tokens.clone();
    // Instance `a` has a smaller id than the local one, so it wins the contested tokens.
    world.store.instances.insert("a".into(), entry(Joining, 1000, &[first[0], first[2]]));
    // Instance `z` has a larger id, so the local instance wins the contested token.
    world.store.instances.insert("z".into(), entry(Joining, 1000, &[first[1]]));
    world.pass(SECOND * 10);
    let second = world.own().tokens.clone();
    assert_eq!((world.own().state, second.len()), (Joining, 4));
    assert!(second.contains(&first[1]) && second.contains(&first[3]));
    assert!(!second.contains(&first[0]) && !second.contains(&first[2]));
    world.pass(SECOND * 10);
    assert_eq!((world.own().state, &world.own().tokens), (Active, &second));
}

#[test]
fn missing_or_tombstoned_entry_is_restored_with_its_tokens_and_registration_time() {
    for buried in [false, true] {
        let mut world = World::running(config());
        let before = world.own().clone();
        world.pass(SECOND * 30);
        if buried {
            let tombstone = world.own().tombstone(world.now.unix_secs());
            world.store.instances.insert("me".into(), tombstone);
        } else {
            world.store = Desc::default();
        }
        world.pass(SECOND * 6);
        let after = world.own();
        assert_eq!((after.state, &after.tokens), (Active, &before.tokens));
        assert_eq!(after.registered_timestamp, before.registered_timestamp);
    }
}

#[test]
fn missing_or_altered_entry_is_repaired_immediately_and_then_with_backoff() {
    let mut world = World::running(config());
    let edits = world.edits.len();
    world.observe();
    assert_eq!(world.edits.len(), edits, "no repair is needed");
    world.store = Desc::default();
    world.observe();
    assert_eq!((world.edits.len(), world.own().state), (edits + 1, Active));
    let stolen = Instance { timestamp: world.own().timestamp + 1, tokens: [1].into(), ..world.own().clone() };
    world.store.instances.insert("me".into(), stolen);
    world.observe();
    assert_eq!(world.edits.len(), edits + 1, "two instances with the same id must not race");
    world.pass(SECOND * 2);
    assert_eq!(world.own().tokens.len(), 4, "repaired before the heartbeat is due");
    // A lagging watch delivers an earlier write of this instance.
    let edits = world.edits.len();
    let old = Instance { timestamp: 5, state: Pending, ..world.own().clone() };
    world.give(Input::Observed { desc: ring([("me", old)]) });
    assert_eq!(world.edits.len(), edits);
}

#[test]
fn store_outage_at_startup_only_delays_registration() {
    let mut world = World::new(config(), Desc::default());
    world.down = true;
    world.pass(SECOND * 120);
    let pauses: Vec<Duration> = world.edits.windows(2).map(|pair| pair[1].0 - pair[0].0).collect();
    assert!(pauses.iter().all(|pause| *pause >= MIN_BACKOFF && *pause <= SECOND * 5), "{pauses:?}");
    assert!((20..120).contains(&pauses.len()), "{}", pauses.len());
    assert_eq!(world.core.state(), Pending);
    assert!(!world.core.is_ready(world.now));
    world.down = false;
    world.pass(SECOND * 5);
    assert_eq!(world.own().state, Active);
}

#[test]
fn write_that_applied_despite_an_error_is_adopted() {
    let mut world = World::new(config(), Desc::default());
    world.down = true;
    world.writes_when_down = true;
    world.pass(SECOND);
    assert_eq!(world.own().state, Pending);
    world.down = false;
    world.pass(SECOND * 5);
    assert_eq!((world.own().state, world.own().tokens.len()), (Active, 4));
    assert_eq!(world.own().registered_timestamp, 1000);
}

#[test]
fn instance_survives_a_store_outage_and_resumes_heartbeats() {
    let mut world = World::running(config());
    world.down = true;
    world.pass(SECOND * 600);
    assert_eq!((world.core.state(), world.core.tokens().len()), (Active, 4));
    world.down = false;
    let before = world.now.unix_secs();
    world.pass(SECOND * 5);
    assert!(world.own().timestamp >= before);
    assert_eq!(world.states(), [Active]);
}

#[test]
fn readiness_needs_an_active_entry_for_a_while_and_then_stays() {
    let mut world = World::new(LifecycleConfig { join_after: SECOND * 10, ..config() }, Desc::default());
    world.pass(SECOND * 9);
    assert!(world.core.not_ready_reason(world.now).unwrap().contains("PENDING"));
    world.pass(SECOND * 2);
    // The entry has been written, but the watch has not delivered it yet.
    assert!(world.core.not_ready_reason(world.now).unwrap().contains("does not show it yet"));
    world.observe();
    world.pass(SECOND * 10);
    assert!(world.core.not_ready_reason(world.now).unwrap().contains("not yet for 15s"));
    assert!(!world.told.contains(&Output::Ready));
    world.pass(SECOND * 6);
    assert!(world.core.is_ready(world.now));
    world.down = true;
    world.pass(SECOND * 600);
    assert!(world.core.is_ready(world.now));
    // A leaving instance must receive no more work, regardless of its state in the store.
    world.give(Input::Shutdown);
    assert!(world.core.not_ready_reason(world.now).unwrap().contains("is leaving the ring"));
    assert_eq!(world.told.iter().filter(|told| **told == Output::Ready).count(), 1);
}

#[test]
fn an_instance_whose_heartbeats_do_not_arrive_does_not_become_ready() {
    let mut world = World::running(LifecycleConfig { min_ready_duration: SECOND * 100, ..config() });
    world.down = true;
    world.pass(SECOND * 300);
    assert!(world.core.not_ready_reason(world.now).unwrap().contains("could not write a heartbeat"));
    world.down = false;
    world.pass(SECOND * 90);
    assert!(!world.core.is_ready(world.now));
    world.pass(SECOND * 20);
    assert!(world.core.is_ready(world.now));
}

#[test]
fn long_dead_instances_are_forgotten_only_while_a_majority_is_healthy() {
    let forgets = |others: &[(&'static str, i64)]| {
        let config = LifecycleConfig { auto_forget_unhealthy_periods: 10, ..config() };
        let mut world = World::running(config);
        for (id, age) in others {
            let timestamp = world.now.unix_secs() - age;
            world.store.instances.insert((*id).into(), entry(Active, timestamp, &[]));
        }
        world.pass(SECOND * 6);
        assert_eq!(world.own().state, Active);
        others.iter().map(|(id, _)| *id).filter(|id| world.store.instances[*id].state == Left).collect::<Vec<_>>()
    };
    assert_eq!(forgets(&[("dead", 700), ("b", 1), ("c", -500)]), ["dead"]);
    assert_eq!(forgets(&[("stale", 500), ("b", 1), ("c", 1)]), [""; 0]);
    // The local instance counts towards the majority of live instances.
    assert_eq!(forgets(&[("dead", 700), ("b", 1)]), ["dead"]);
    // If half of the instances look dead, the local clock or view is the likelier cause.
    assert_eq!(forgets(&[("dead", 700), ("b", 100), ("c", 100)]), [""; 0]);
    assert_eq!(forgets(&[("dead", 700), ("b", 100)]), [""; 0]);
    assert_eq!(forgets(&[("dead", 700)]), [""; 0]);
}

#[test]
fn states_go_forward_only_within_one_registration() {
    let config =
        LifecycleConfig { join_after: SECOND * 10, observe_period: SECOND * 10, final_sleep: SECOND * 10, ..config() };
    let mut world = World::new(config, ring([("other", entry(Active, 1000, &[1, 2]))]));
    let mut seen = vec![];
    for second in 0..120 {
        if second == 60 {
            world.give(Input::Shutdown);
        }
        // Corruption along the way does not change the outcome.
        if second % 7 == 3 {
            world.store.instances.remove("me");
            world.observe();
        }
        world.pass(SECOND);
        if let Some(own) = world.store.instances.get("me").filter(|own| seen.last() != Some(&own.state)) {
            seen.push(own.state);
        }
    }
    assert_eq!(seen, [Pending, Joining, Active, Leaving, Left]);
    assert!(seen.is_sorted_by_key(|state| state.rank()));
}

#[test]
fn a_live_instance_keeps_its_tokens_against_a_merge_that_takes_them() {
    // A Grafana node resolves conflicts in the stored value: it takes the token of the larger id away.
    let mut world = World::running(config());
    let tokens = world.core.tokens().to_vec();
    let registered = world.own().registered_timestamp;
    let thief = Instance { timestamp: world.now.unix_secs(), ..entry(Active, 0, &tokens[..2]) };
    crate::ring::merge_dskit(&mut world.store, &ring([("a-thief", thief)]), false, 0);
    assert_eq!(*world.own().tokens, tokens[2..]);
    world.pass(SECOND * 20);
    assert_eq!(*world.own().tokens, tokens[..]);
    assert_eq!((world.core.tokens(), world.own().registered_timestamp), (&tokens[..], registered));
}

#[test]
fn lifecycle_resumes_after_a_crash_in_any_phase() {
    let config =
        LifecycleConfig { join_after: SECOND * 7, observe_period: SECOND * 9, final_sleep: SECOND * 11, ..config() };
    // Run without a crash, then with a crash at each second that loses the write in flight.
    let mut ends = Vec::new();
    for crash in 0..60 {
        let mut world = World::new(config.clone(), Desc::default());
        for second in 0..60 {
            if second == 40 {
                world.give(Input::Shutdown);
            }
            if crash > 0 && second == crash {
                let mut doomed =
                    Lifecycle::resume(config.clone(), SmallRng::seed_from_u64(9), world.now, world.core.durable());
                doomed.handle(world.now, Input::Tick);
                world.core =
                    Lifecycle::resume(config.clone(), SmallRng::seed_from_u64(10), world.now, doomed.durable());
                while let Some(Output::Cas { id, .. }) = doomed.poll_output() {
                    world.give(Input::CasDone { id, result: Ok(None), findings: Box::default() });
                }
            }
            world.pass(SECOND);
        }
        assert!(world.core.is_finished(), "crash at {crash}");
        assert_eq!(world.own().registered_timestamp, 1000, "crash at {crash}");
        ends.push((world.states(), world.own().state));
    }
    assert_eq!(ends[0], (vec![Joining, Active, Leaving], Left));
    assert!(ends.iter().all(|end| *end == ends[0]), "{ends:?}");
}

#[test]
fn read_only_flag_is_written_with_a_timestamp_and_survives_heartbeats() {
    let mut world = World::running(config());
    world.give(Input::SetReadOnly(true));
    assert_eq!((world.own().read_only, world.own().read_only_updated_timestamp), (true, 1001));
    let edits = world.edits.len();
    world.give(Input::SetReadOnly(true));
    assert_eq!(world.edits.len(), edits);
    world.pass(SECOND * 60);
    assert!(world.own().read_only);
    world.give(Input::SetReadOnly(false));
    assert_eq!((world.own().read_only, world.own().read_only_updated_timestamp), (false, 1061));
}
