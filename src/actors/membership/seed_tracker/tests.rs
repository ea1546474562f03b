#![allow(clippy::unwrap_used)]

use std::sync::Arc;
use std::time::Duration;

use annulus_core::test_support::members::alive_at;
use annulus_core::wire::Label;

use super::*;
use crate::actors::membership::keys::WireOptions;

const OWN: &str = "10.0.0.1:7946";

struct World {
    book: SeedTracker,
    events: EventHub,
    members: Members,
    options: PacketOptions,
    rejected_peers: Arc<RejectedPeers>,
    now: Instant,
}

impl World {
    fn new(seeds: &[&str], readiness: ReadyWithoutSeeds) -> Self {
        let names: Vec<String> = seeds.iter().map(|seed| (*seed).to_owned()).collect();
        let book = SeedTracker::new(&names, readiness);
        book.resolved(Instant::now(), names.iter().map(|name| describe_label(name, &[name.as_str()], None)).collect());
        let options = PacketOptions { label: Label::new("prdo").unwrap(), ..PacketOptions::default() };
        let events = EventHub::default();
        let rejected_peers = RejectedPeers::new(EventHub::default(), WireOptions::new(options.clone()));
        Self { book, events, members: Members::default(), options, rejected_peers, now: Instant::now() }
    }

    fn context(&self) -> SeedContext<'_> {
        SeedContext {
            members: &self.members,
            own: "me",
            own_addr: OWN.parse().unwrap(),
            options: &self.options,
            rejected_peers: &self.rejected_peers,
        }
    }

    fn fails(&self, seed: &str, kind: ContactErrorKind) {
        let error = ContactError::new(kind, "it did not");
        self.book.contacted(self.now, seed.parse().unwrap(), Contact::Failed(error));
    }

    fn answers(&self, seed: &str) {
        self.book.contacted(self.now, seed.parse().unwrap(), Contact::Answered);
    }

    fn members(&mut self, members: &[(&str, &str)]) {
        let member = |(name, address): &(&str, &str)| Arc::new(alive_at(name, address.parse().unwrap(), self.now));
        self.members.list = members.iter().map(member).collect();
    }

    /// Updates the problems and returns their codes and subjects, marking those with the severity `not_ready`.
    fn problems(&self) -> Vec<String> {
        self.book.report(self.now, &self.context(), &self.events);
        let shown = |problem: crate::actors::diagnostics::problems::Problem| {
            let mark = if problem.severity == Severity::NotReady { "!" } else { "" };
            format!("{mark}{} {}", problem.code, problem.subject)
        };
        self.events.problems().list(Instant::now()).into_iter().map(shown).collect()
    }

    fn text(&self, code: &str) -> String {
        let problems = self.events.problems().list(Instant::now());
        problems.into_iter().find(|problem| problem.code == code).unwrap().text
    }

    fn outcomes(&self) -> Vec<Cow<'static, str>> {
        self.book.list(self.now, &self.context()).into_iter().map(|seed| seed.outcome).collect()
    }
}

fn describe_label(name: &str, addresses: &[&str], problem: Option<&str>) -> SeedName {
    let addresses = addresses.iter().map(|address| address.parse().unwrap()).collect();
    SeedName {
        name: name.to_owned(),
        addresses,
        problem: problem.map(str::to_owned),
        was_overdue: false,
        has_dns_failed: false,
        is_address: name.parse::<SocketAddr>().is_ok(),
    }
}

const A: &str = "10.0.0.2:7946";
const B: &str = "10.0.0.3:7946";

#[test]
fn unjoined_node_is_not_ready_and_reports_the_cause() {
    let world = World::new(&[A, B], ReadyWithoutSeeds::AfterRetries);
    world.fails(A, ContactErrorKind::Closed);
    assert!(world.problems().is_empty(), "nodes starting together need time to find each other");
    world.book.set_phase(JoinPhase::Retrying);
    world.fails(B, ContactErrorKind::Refused);
    let seeds = [format!("seed_unreachable {A}"), format!("seed_unreachable {B}")];
    assert_eq!(world.problems(), [&["!alone me".to_owned()][..], &seeds].concat());
    let text = world.text("alone");
    assert!(
        text.contains(A) && text.contains(r#"the label "prdo""#) && text.contains("nothing is listening"),
        "{text}"
    );
    assert_eq!(world.outcomes(), ["closed", "refused"]);
}

impl World {
    fn is_ready(&self) -> bool {
        !self.problems().contains(&"!alone me".to_owned())
    }
}

#[test]
fn only_a_node_that_may_be_the_first_starts_alone_after_its_retries() {
    use ContactErrorKind::{Closed, Keys, Label, Refused, Timeout, Tls};
    for kind in [Refused, Timeout, Closed, Keys, Label, Tls] {
        for seeds in [&[A][..], &[A, OWN]] {
            let world = World::new(seeds, ReadyWithoutSeeds::default());
            world.fails(A, kind);
            world.book.set_phase(JoinPhase::Retrying);
            assert!(!world.is_ready());
            world.book.set_phase(JoinPhase::Over);
            let may_be_first = seeds.contains(&OWN) && matches!(kind, Refused | Timeout);
            assert_eq!(world.is_ready(), may_be_first, "{kind:?} with {seeds:?}");

            world.fails(A, Keys);
            assert_eq!(world.is_ready(), may_be_first, "a node that has served stays ready");
        }
    }
}

#[test]
fn new_nodes_that_most_seeds_reject_are_not_ready_although_they_have_met() {
    const C: &str = "10.0.0.4:7946";
    for (rejecting, is_ready) in [(&[B][..], true), (&[B, C], false)] {
        let mut world = World::new(&[A, B, C, OWN], ReadyWithoutSeeds::default());
        world.members(&[("me", OWN), ("a", A)]);
        rejecting.iter().for_each(|seed| world.fails(seed, ContactErrorKind::Keys));
        world.book.set_phase(JoinPhase::Over);
        assert_eq!(world.is_ready(), is_ready);
        world.fails(C, ContactErrorKind::Refused);
        assert!(world.is_ready());
    }
}

#[test]
fn a_name_without_addresses_ends_the_wait_and_a_failure_of_dns_does_not() {
    let world = World::new(&[A], ReadyWithoutSeeds::default());
    world.book.set_phase(JoinPhase::Over);
    for has_dns_failed in [true, false] {
        let name = SeedName { has_dns_failed, ..describe_label("peers", &[], Some("no address")) };
        world.book.resolved(world.now, vec![name]);
        assert_eq!(world.is_ready(), !has_dns_failed);
    }
}

#[test]
fn the_last_disk_needs_no_retries_unless_a_seed_rejects_the_node() {
    let world = World::new(&[A], ReadyWithoutSeeds::default());
    world.book.set_phase(JoinPhase::Retrying);
    world.fails(A, ContactErrorKind::Keys);
    world.book.loaded_last_disk();
    assert!(!world.is_ready());
    world.fails(A, ContactErrorKind::Refused);
    assert!(world.is_ready());
}

#[test]
fn readiness_follows_the_setting_also_when_a_node_loses_the_others() {
    for (readiness, at_first, later) in [
        (ReadyWithoutSeeds::Always, "alone me", "alone me"),
        (ReadyWithoutSeeds::AfterRetries, "!alone me", "alone me"),
        (ReadyWithoutSeeds::Never, "!alone me", "!alone me"),
    ] {
        let mut world = World::new(&[A], readiness);
        world.book.set_phase(JoinPhase::Retrying);
        assert_eq!(world.problems(), [at_first]);
        world.answers(A);
        world.book.set_phase(JoinPhase::Over);
        world.members(&[("me", OWN), ("a", A)]);
        assert!(world.problems().is_empty(), "{readiness:?}");
        world.members(&[("me", OWN)]);
        assert_eq!(world.problems(), [later]);
        assert!(world.text("alone").contains("any more: all have left or failed"));
    }
}

#[test]
fn a_seed_that_is_a_member_needs_no_contact_and_one_that_answers_again_is_cleared() {
    let mut world = World::new(&[A, B, OWN], ReadyWithoutSeeds::default());
    world.book.set_phase(JoinPhase::Over);
    world.members(&[("me", OWN), ("a", A)]);
    world.fails(A, ContactErrorKind::Timeout);
    world.fails(B, ContactErrorKind::Timeout);
    assert_eq!(world.problems(), [format!("seed_unreachable {B}")]);
    assert_eq!(world.outcomes(), ["member", "timeout", "ourselves"]);
    world.answers(B);
    assert!(world.problems().is_empty());
    assert_eq!(world.outcomes(), ["member", "answered", "ourselves"]);
}

#[test]
fn rejected_packet_from_a_seed_reveals_its_label() {
    let world = World::new(&[A], ReadyWithoutSeeds::default());
    world.book.set_phase(JoinPhase::Over);
    world.fails(A, ContactErrorKind::Closed);
    let prod = Label::new("prod").unwrap();
    world.rejected_peers.refused(A.parse().unwrap(), &annulus_core::wire::WireError::WrongLabel { got: prod });
    let list = world.book.list(world.now, &world.context());
    assert_eq!(list[0].outcome, "label");
    let reason = list[0].reason.as_deref().unwrap();
    assert!(reason.contains(r#""prod""#) && reason.contains(r#""prdo""#), "{reason}");
}

#[test]
fn seeds_pointing_only_to_the_local_node_are_reported() {
    let world = World::new(&["127.0.0.1:7946"], ReadyWithoutSeeds::default());
    world.book.set_phase(JoinPhase::Over);
    world.book.contacted(world.now, "127.0.0.1:7946".parse().unwrap(), Contact::OwnAddress);
    assert_eq!(world.problems(), ["alone me"]);
    assert!(world.text("alone").contains("point only to this node"));
    assert_eq!(world.outcomes(), ["ourselves"]);
}

#[test]
fn unresolvable_seed_is_reported_with_or_without_cached_addresses() {
    let mut world = World::new(&[], ReadyWithoutSeeds::default());
    world.book.set_phase(JoinPhase::Over);
    world.members(&[("me", OWN), ("a", A)]);
    world.book.resolved(
        world.now,
        vec![
            describe_label("dns+gone:7946", &[], Some("resolved to no address")),
            describe_label("dns+stale:7946", &[A, B], Some("timed out")),
        ],
    );
    world.fails(B, ContactErrorKind::Refused);
    let expected =
        ["seed_unreachable dns+stale:7946", "seed_unresolved dns+gone:7946", "seed_unresolved dns+stale:7946"];
    assert_eq!(world.problems(), expected);
    assert!(world.text("seed_unreachable").starts_with(&format!("1 of 2 addresses of this seed do not answer: {B}: ")));
    assert_eq!(world.outcomes(), ["unresolved", "member", "refused"]);
    // After a DNS change, the problems of removed seeds are cleared.
    world.book.resolved(
        world.now,
        vec![describe_label("dns+gone:7946", &[A], None), describe_label("dns+stale:7946", &[A], None)],
    );
    assert!(world.problems().is_empty());
}

#[test]
fn during_the_quick_attempts_only_an_overdue_lookup_is_reported() {
    let world = World::new(&[], ReadyWithoutSeeds::default());
    let silent = SeedName { was_overdue: true, ..describe_label("silent", &[], Some("DNS does not respond")) };
    world.book.partly_resolved(vec![silent, describe_label("new", &[], Some("resolved to no address"))]);
    assert_eq!(world.problems(), ["seed_unresolved silent"]);
    world.book.resolved(world.now, vec![describe_label("silent", &[A], None)]);
    assert!(world.problems().is_empty());
}

#[test]
fn many_seeds_make_a_bounded_number_of_problems_and_short_texts() {
    let seeds: Vec<String> = (0..200).map(|number| format!("10.1.{number}.1:7946")).collect();
    let world = World::new(&seeds.iter().map(String::as_str).collect::<Vec<_>>(), ReadyWithoutSeeds::default());
    world.book.set_phase(JoinPhase::Over);
    for seed in &seeds {
        world.fails(seed, ContactErrorKind::Timeout);
    }
    assert_eq!(world.problems().len(), MAX_PROBLEMS + 1);
    let text = world.text("alone");
    assert!(text.contains("and 197 more") && text.len() < 2_000, "{text}");
    world.book.contacted(world.now + Duration::from_secs(1), "10.9.9.9:1".parse().unwrap(), Contact::Answered);
    assert_eq!(world.outcomes().len(), 200, "non-seed addresses are not tracked");
}

#[test]
fn the_other_ip_version_of_a_name_is_no_problem_unless_it_is_the_only_one() {
    let mut world = World::new(&[], ReadyWithoutSeeds::Always);
    world.book.set_phase(JoinPhase::Over);
    world.members(&[("a", A)]);
    for (addresses, expected) in [(&[A, "[::1]:7946"][..], &[][..]), (&["[::1]:7946"], &["seed_unreachable peers"])] {
        world.book.resolved(world.now, vec![describe_label("peers", addresses, None)]);
        world.fails("[::1]:7946", ContactErrorKind::Refused);
        assert_eq!(world.problems(), expected);
    }
}

#[test]
fn a_seed_that_has_left_is_a_problem_only_if_a_stranger_answers_or_no_seed_works_for_long() {
    for seeds in [&[A, B][..], &[B]] {
        let mut world = World::new(seeds, ReadyWithoutSeeds::Always);
        world.book.set_phase(JoinPhase::Over);
        let mut left = alive_at("b", B.parse().unwrap(), world.now);
        left.state = MemberState::Left;
        world.members.list = [alive_at("a", A.parse().unwrap(), world.now), left].map(Arc::new).into();
        assert!(world.problems().is_empty());

        world.members(&[("a", A)]);
        world.now += 2 * STOP_TIME;
        world.fails(B, ContactErrorKind::Unreadable);
        assert_eq!(world.problems(), [format!("seed_unreachable {B}")]);
        world.fails(B, ContactErrorKind::Closed);
        assert!(world.problems().is_empty(), "a proxy accepts connections to a vacant address");
        world.fails(B, ContactErrorKind::Refused);
        assert!(world.problems().is_empty());
        world.now += MISSING_SEED_GRACE;
        assert_eq!(world.problems().is_empty(), seeds.contains(&A));
    }
}

#[test]
fn a_vacant_address_of_a_name_is_a_problem_only_if_dns_keeps_it_or_no_seed_is_a_member() {
    let mut world = World::new(&[], ReadyWithoutSeeds::Always);
    world.book.set_phase(JoinPhase::Over);
    let resolve = |world: &World| world.book.resolved(world.now, vec![describe_label("peers", &[A, B], None)]);
    resolve(&world);
    world.fails(B, ContactErrorKind::Refused);
    assert_eq!(world.problems(), ["alone me", "seed_unreachable peers"]);
    world.members(&[("a", A)]);
    assert!(world.problems().is_empty());
    world.fails(B, ContactErrorKind::Unreadable);
    assert_eq!(world.problems(), ["seed_unreachable peers"], "another program has the address");

    world.now += MISSING_SEED_GRACE;
    world.fails(B, ContactErrorKind::Timeout);
    assert!(world.problems().is_empty(), "DNS may have dropped the address since it was resolved");
    resolve(&world);
    assert_eq!(world.problems(), ["seed_unreachable peers"]);

    // The seed joins, and later crashes.
    world.members(&[("a", A), ("b", B)]);
    assert!(world.problems().is_empty());
    world.members(&[("a", A)]);
    world.fails(B, ContactErrorKind::Refused);
    assert!(world.problems().is_empty());
}

#[test]
fn an_address_that_closes_connections_is_a_problem_only_if_dns_keeps_it_or_it_has_another_label() {
    for kind in [ContactErrorKind::Closed, ContactErrorKind::TlsClosed] {
        for has_other_label in [false, true] {
            let mut world = World::new(&[], ReadyWithoutSeeds::Always);
            world.book.set_phase(JoinPhase::Over);
            world.members(&[("a", A)]);
            let names = vec![describe_label("peers", &[A, B], None)];
            world.book.resolved(world.now, names.clone());
            world.fails(B, kind);
            assert!(world.problems().is_empty(), "{kind:?}");

            if has_other_label {
                let error = annulus_core::wire::WireError::WrongLabel { got: Label::new("prod").unwrap() };
                world.rejected_peers.refused(B.parse().unwrap(), &error);
            } else {
                world.book.resolved(world.now + MISSING_SEED_GRACE, names);
            }
            assert_eq!(world.problems(), ["seed_unreachable peers"], "{kind:?}");
        }
    }
}
