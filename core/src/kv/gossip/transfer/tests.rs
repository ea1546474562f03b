#![allow(clippy::unwrap_used)]

mod fleet;
mod maps;

use proptest::prelude::*;

use self::fleet::{Fleet, Member, PREFIX, TICK};
use super::message::{MAX_PAGE_KEYS, PageRequest};
use super::status::STALL_TIMEOUT;
use super::*;
use crate::kv::LwwMap;
use crate::test_support::seeds::seeds;

const SECOND: Duration = Duration::from_secs(1);
const KEYS: usize = 100;

/// Returns a fleet of `count` members that all have the same keys.
fn sources(seed: u64, count: usize) -> Fleet {
    let mut fleet = Fleet::new(seed);
    fleet.add();
    fleet.catch_up(0);
    fleet.fill(0, PREFIX, KEYS, 20);
    for _ in 1..count {
        let member = fleet.add();
        fleet.catch_up(member);
    }
    fleet
}

/// Adds a member and runs until it has about half of the keys.
fn add_half(fleet: &mut Fleet) -> usize {
    let member = fleet.add();
    fleet.until(|fleet| fleet.keys(member).len() >= KEYS / 2);
    member
}

/// Runs until a member that leaves has offloaded its keys.
fn leave(fleet: &mut Fleet, at: usize) {
    let member = &mut fleet.members[at];
    member.transfers.leave(fleet.now, &member.store);
    fleet.until(|fleet| fleet.status(at).delays_leave.is_none());
}

/// Returns the status of a complete copy. These members have no disks.
fn caught_up() -> ScopeStatus {
    ScopeStatus { saving: Saving::NoDisk, ..ScopeStatus::default() }
}

#[test]
fn rolling_restarts_with_failing_streams_lose_no_key() {
    for seed in seeds(0..20) {
        let mut fleet = sources(seed, 3);
        fleet.failure_rate = 0.2;
        fleet.compares = fleet.rng.random();
        for _ in 0..4 {
            // The oldest member stops at any moment of the catch-up, and is often its source.
            let member = fleet.add();
            let ticks = fleet.rng.random_range(0..20);
            fleet.pass(TICK * ticks);
            fleet.set_live(fleet.live()[0], false);

            fleet.catch_up(member);
            assert_eq!(fleet.keys(member).len(), KEYS, "seed {seed}");
            assert_eq!(fleet.status(member), caught_up(), "seed {seed}");
        }
    }
}

#[test]
fn an_import_does_not_outdate_the_disk_of_a_member_that_started_just_earlier() {
    let mut fleet = Fleet::new(1);
    let importer = fleet.add();
    fleet.add();
    let earlier = fleet.now.unix_secs() - 1;
    let members = crate::kv::gossip::Fleet { peers: [("n1".into(), earlier)].into(), ..Default::default() };
    fleet.members[importer].store.set_fleet(fleet.now, members);
    fleet.catch_up(importer);

    let member = &mut fleet.members[importer];
    member.transfers.imported(fleet.now, &member.store);
    let replica = member.transfers.replicas.values().find(|replica| replica.local.scope.name == PREFIX).unwrap();
    assert_eq!(replica.local.lineage.kept_since, earlier);
}

#[test]
fn another_source_continues_where_the_first_stopped() {
    let mut fleet = sources(1, 2);
    let member = add_half(&mut fleet);
    let received = fleet.keys(member).len();
    assert_eq!(fleet.status(member).progress.unwrap(), format!("\"app/\": {received} of 100 keys from n0"));

    fleet.set_live(0, false);
    fleet.pass(TICK);
    assert!(fleet.keys(member).len() > received);
    assert!(fleet.status(member).progress.unwrap().ends_with("from n1"));
}

#[test]
fn a_member_without_the_type_or_without_all_keys_is_no_source() {
    let mut fleet = sources(1, 2);
    fleet.set_live(1, false);
    fleet.add_with(&["other/"], |_| ());
    add_half(&mut fleet);
    fleet.members[0].firewalled = true;

    let member = fleet.add();
    fleet.pass(10 * SECOND);
    assert!(fleet.status(member).blocks_readiness);

    fleet.members[0].firewalled = false;
    fleet.catch_up(member);
    assert_eq!(fleet.keys(member).len(), KEYS);
}

#[test]
fn a_source_that_stops_responding_stalls_the_catch_up_until_it_is_skipped() {
    let mut fleet = sources(1, 1);
    let member = add_half(&mut fleet);
    fleet.members[0].firewalled = true;
    fleet.pass(STALL_TIMEOUT - SECOND);
    assert_eq!(fleet.status(member).stalled, None);
    fleet.pass(2 * SECOND);
    assert!(fleet.status(member).stalled.unwrap().contains("requests to n0 fail: connection refused"));

    let stalled = &mut fleet.members[member];
    stalled.transfers.skip(fleet.now, &stalled.store);
    fleet.pass(SECOND);
    assert_eq!(fleet.status(member), caught_up());
}

#[test]
fn the_loss_of_the_only_source_is_reported_until_its_keys_arrive() {
    let mut fleet = sources(1, 1);
    let member = add_half(&mut fleet);
    fleet.set_live(0, false);
    fleet.catch_up(member);
    fleet.fill(member, "app/new", KEYS, 20);
    fleet.pass(60 * SECOND);
    assert!(fleet.status(member).incomplete.unwrap().contains("n0 had 100 keys"));

    fleet.set_live(0, true);
    fleet.until(|fleet| fleet.status(member) == caught_up());
    assert_eq!(fleet.keys(member).len(), 2 * KEYS);
}

#[test]
fn members_without_a_source_merge_their_copies_and_name_an_unreachable_member() {
    let mut fleet = Fleet::new(1);
    for member in 0..3 {
        fleet.add();
        fleet.fill(member, &format!("app/{member}"), 10, 20);
    }
    fleet.members[2].firewalled = true;
    fleet.catch_up(0);
    assert_eq!(fleet.keys(0).len(), 20);
    assert!(fleet.status(0).incomplete.unwrap().contains("requests to n2 fail"));

    fleet.members[2].firewalled = false;
    fleet.until(|fleet| fleet.status(0) == caught_up());
    assert_eq!(fleet.keys(0).len(), 30);
}

#[test]
fn a_node_that_started_alone_waits_again_when_it_meets_a_source() {
    let mut fleet = sources(1, 2);
    (0..2).for_each(|source| fleet.set_live(source, false));
    let member = fleet.add();
    fleet.catch_up(member);

    fleet.set_live(0, true);
    fleet.pass(3 * TICK);
    assert!(fleet.status(member).blocks_readiness);
    fleet.catch_up(member);
    assert_eq!(fleet.keys(member).len(), KEYS);
}

#[test]
fn a_type_that_is_registered_later_catches_up_with_its_deletes() {
    let mut fleet = sources(1, 2);
    fleet.set_live(1, false);
    let member = fleet.add_with(&["other/"], |_| ());
    fleet.members[0].store.delete(fleet.now, "app/00007").unwrap();
    // An earlier outage must not make the source count as unreachable.
    fleet.members[0].firewalled = true;
    fleet.pass(60 * SECOND);
    fleet.members[0].firewalled = false;

    fleet.members[member].codecs.register(PREFIX, Arc::new(LwwMap::<String>::codec()));
    fleet.pass(TICK);
    fleet.catch_up(member);
    assert_eq!(fleet.keys(member), fleet.keys(0));
    assert!(fleet.members[member].store.contents().remembers_deletion("app/00007"));
}

#[test]
fn limits_below_those_of_the_source_stall_the_catch_up_at_once() {
    let mut fleet = sources(1, 2);
    let few_keys = fleet.add_with(&[PREFIX], |config| config.max_keys = KEYS - 1);
    let few_bytes = fleet.add_with(&[PREFIX], |config| config.max_bytes = 1000);
    let exact = fleet.add_with(&[PREFIX], |config| config.max_keys = KEYS);
    fleet.pass(5 * SECOND);
    assert!(fleet.status(few_keys).stalled.unwrap().contains("memberlist.max_keys (99)"));
    assert!(fleet.status(few_bytes).stalled.unwrap().contains("memberlist.max_bytes (1000 bytes)"));
    assert_eq!(fleet.status(exact), caught_up());
}

#[test]
fn a_leave_waits_until_a_remaining_member_has_every_key() {
    let mut fleet = sources(1, 1);
    let member = add_half(&mut fleet);
    // These keys sort before the position of the catch-up, and their broadcasts are lost.
    fleet.fill(0, "app/!", 10, 20);
    let source = &mut fleet.members[0];
    source.transfers.leave(fleet.now, &source.store);

    fleet.pass(2 * TICK);
    assert!(fleet.status(0).delays_leave.unwrap().contains("n1 had not received all"));
    fleet.until(|fleet| fleet.status(0).delays_leave.is_none());
    assert_eq!(fleet.keys(member), fleet.keys(0));
}

#[test]
fn a_leave_waits_for_a_member_that_it_cannot_connect_to() {
    let mut fleet = sources(1, 1);
    let member = add_half(&mut fleet);
    fleet.members[member].firewalled = true;
    fleet.fill(0, "app/more", KEYS, 20);
    leave(&mut fleet, 0);
    assert_eq!(fleet.keys(member).len(), 2 * KEYS);
}

#[test]
fn a_leave_offloads_keys_that_both_sides_have_changed() {
    let mut fleet = sources(1, 2);
    (0..2).for_each(|member| fleet.fill(member, "app/both", 3, 20));
    leave(&mut fleet, 0);
    assert!(fleet.members[0].store.local_state() == fleet.members[1].store.local_state());
}

/// Returns the refusal of an export by member `at`. Before each tick, member 1 gets a new key and is passed to
/// `disturb`.
fn export_beside(fleet: &mut Fleet, at: usize, disturb: impl Fn(&mut Member, usize)) -> Option<String> {
    fleet.members[at].transfers.order_review(1, Purpose::Export);
    let reviewed = (0..KEYS / 2).find_map(|tick| {
        fleet.fill(1, &format!("app/new{tick}"), 1, 1);
        disturb(&mut fleet.members[1], tick);
        fleet.pass(TICK);
        fleet.members[at].transfers.poll_reviewed()
    });
    reviewed.unwrap().refusal
}

#[test]
fn an_export_succeeds_while_the_deleted_keys_of_a_member_expire() {
    let mut fleet = sources(1, 2);
    fleet.pass(10 * SECOND);
    let keys = fleet.keys(1);
    for key in &keys {
        fleet.members[1].store.delete(fleet.now, key).unwrap();
        fleet.members[0].store.purge(key);
    }
    let expire = |member: &mut Member, tick: usize| {
        keys.iter().rev().skip(2 * tick).take(2).for_each(|key| member.store.purge(key));
    };
    assert_eq!(export_beside(&mut fleet, 0, expire), None);
}

#[test]
fn only_a_rejection_in_a_page_makes_a_transfer_incomplete() {
    let mut fleet = sources(1, 1);
    let now = fleet.now;
    let store = &mut fleet.members[0].store;
    let mut pair = store.sender().shared_pair(&store.list(PREFIX)[0]).unwrap();
    pair.pair.value = Bytes::from_static(b"damaged");
    store.handle(now, crate::kv::gossip::Input::UserMessage(pair.to_bytes()));
    assert_eq!((store.stats.invalid_value, store.contents.rejected()), (1, 0));

    let mut page = bytes::BytesMut::new();
    crate::kv::pair::append_state(&mut page, &pair.to_bytes());
    store.merge_next(now, &mut GossipStore::begin_page(page.freeze()));
    assert_eq!(store.contents.rejected(), 1);
}

#[test]
fn an_export_fails_while_a_member_keeps_restarting_even_with_as_many_keys() {
    let mut fleet = sources(1, 3);
    fleet.pass(10 * SECOND);
    let refusal = export_beside(&mut fleet, 0, |member, _| member.transfers.started += 1);
    assert!(refusal.unwrap().contains("may have restarted"));
}

#[test]
fn sources_that_started_in_a_partition_do_not_hide_one_with_more_keys() {
    let mut fleet = sources(1, 2);
    (0..2).for_each(|source| fleet.set_live(source, false));
    for _ in 0..2 {
        fleet.add();
    }
    fleet.pass(SECOND);

    fleet.set_live(0, true);
    let member = fleet.add();
    fleet.catch_up(member);
    assert_eq!(fleet.keys(member).len(), KEYS);
}

#[test]
fn a_quick_restart_of_the_only_source_does_not_hide_the_loss() {
    let mut fleet = sources(1, 2);
    fleet.set_live(1, false);
    let member = add_half(&mut fleet);
    fleet.members[0].firewalled = true;

    // The new process catches up from the half copy, and takes the place of the old one.
    fleet.pass(SECOND);
    let restarted = fleet.add();
    fleet.members[restarted].firewalled = true;
    fleet.catch_up(restarted);
    let process = &mut fleet.members[restarted];
    process.transfers.skip(fleet.now, &process.store);
    fleet.members.swap(0, restarted);
    fleet.set_live(restarted, false);
    fleet.members[0].firewalled = false;

    fleet.catch_up(member);
    assert!(fleet.status(member).incomplete.unwrap().contains("n0 had 100 keys"));
}

#[test]
fn a_member_behind_a_firewall_repairs_in_both_directions() {
    let mut fleet = Fleet::new(1);
    for _ in 0..2 {
        fleet.add_with(&[PREFIX], |config| config.page_bytes = 1 << 20);
    }
    fleet.pass(SECOND);
    fleet.compares = true;
    fleet.members[1].firewalled = true;
    for member in 0..2 {
        fleet.fill(member, &format!("app/{member}"), MAX_PAGE_KEYS + 10, 1);
        fleet.fill(member, "app/both", 10, 1);
    }
    fleet.pass(20 * SECOND);
    assert_eq!(fleet.keys(0).len(), 2 * MAX_PAGE_KEYS + 30);
    assert!(fleet.members[0].store.local_state() == fleet.members[1].store.local_state());
}

#[test]
fn idle_traffic_beside_a_member_with_other_types_does_not_depend_on_the_keys() {
    for keys in [10, 300] {
        let mut fleet = sources(1, 1);
        fleet.add_with(&[PREFIX, "other/"], |_| ());
        fleet.fill(1, "other/", keys, 100);
        fleet.compares = true;
        fleet.pass(2400 * SECOND);

        fleet.traffic = 0;
        fleet.pass(600 * SECOND);
        assert!(fleet.traffic < 2000, "{} bytes with {keys} keys", fleet.traffic);
    }
}

proptest! {
    #[test]
    fn damaged_requests_are_refused_or_answered_within_a_page(
        after in "(app/0{0,4})?.{0,2}",
        until in proptest::option::of("(app/)?.{0,2}"),
        max_bytes: u64,
        damage in proptest::collection::vec((0_usize..60, any::<u8>()), 0..3),
    ) {
        let mut fleet = Fleet::new(1);
        fleet.add();
        fleet.fill(0, PREFIX, 20, 20);
        let member = &mut fleet.members[0];
        let scope = Scope::all(&member.codecs).remove(0);
        let page = PageRequest { scope, after, until, digests: vec![1], max_bytes, maps: vec![1] };
        let header = Request { page: Some(page), ..Request::default() };

        let mut bytes = Envelope { header, pairs: Bytes::new() }.encode().to_vec();
        for (at, byte) in damage {
            bytes.get_mut(at).into_iter().for_each(|place| *place = byte);
        }
        if let Ok(request) = Envelope::<Request>::decode(bytes.into()) {
            prop_assert!(member.transfers.respond(fleet.now, &mut member.store, &request.header).pairs.len() <= 500);
        }
    }
}
