//! The old owner's responses to requests for a state, including outdated and malformed ones.

use std::time::Duration;

use bytes::Bytes;
use serde::Serialize;

use super::world::World;
use crate::claims::Board;
use crate::clock::Now;
use crate::payload::to_payload;
use crate::sharding::frame::Verb;
use crate::sharding::transfer::{Manifest, Position, Query};
use crate::sharding::*;

const NOW: Duration = Duration::from_secs(5);

/// Returns the draining instance `old`, whose only shard has handed over this many bytes.
fn old_owner(size: usize) -> ShardMachine {
    let own = Peer::new("old", "");
    let config = Config { own, shards: 1, message_port: Some(1), ..World::new(0, 0, false).config };
    let mut machine = ShardMachine::new(Duration::ZERO, config);
    let instances = [("old".into(), Pulse { heartbeat: 0, healthy: true })].into();
    machine.handle(Duration::ZERO, Input::Ring(RingView { instances, joined: true, ..RingView::default() }));

    let mut board = Board::default();
    for now in (0..10).map(|step| NOW / 10 * step) {
        machine.handle(now, Input::Board(board.clone()));
        machine.step(now);
        while let Some(output) = machine.poll_output() {
            if let Output::Publish(change) = output {
                change.apply(&mut board, Now::read());
                machine.handle(now, Input::Published(Ok(())));
            }
        }
    }

    machine.handle(NOW, Input::Drain(true));
    machine.step(NOW);
    machine.offer_state(NOW, 0, Ok(vec![7; size].into()), &StopReason::Shutdown);
    machine
}

fn request(machine: &mut ShardMachine, verb: Verb, body: impl Serialize) -> Result<Bytes, String> {
    machine.serve_state(NOW, verb, 0, &to_payload(&body).unwrap())
}

#[test]
fn a_takeover_gets_no_state_that_another_run_may_have_outdated() {
    for (previous, epoch, is_current) in [("old", 1, true), ("old", 2, false), ("other", 1, false)] {
        let query = Query { previous: Some(previous.to_owned()), epoch, is_takeover: true, ..Query::default() };
        assert_eq!(request(&mut old_owner(3), Verb::OPEN_STATE, query).is_ok(), is_current, "{previous}, {epoch}");
    }
}

#[test]
fn invalid_requests_leave_the_state_in_place() {
    let machine = &mut old_owner(3);
    let id = Manifest::decode(&request(machine, Verb::OPEN_STATE, Query::default()).unwrap()).unwrap().0.id;
    for verb in [Verb::OPEN_STATE, Verb::READ_STATE, Verb::CONFIRM_STATE, Verb::REPORT_STATE] {
        assert!(request(machine, verb, true).is_err());
    }
    assert!(request(machine, Verb::READ_STATE, Position { id, offset: usize::MAX }).is_err());
    assert!(request(machine, Verb::READ_STATE, Position { id: id + 1, offset: 0 }).is_err());
    request(machine, Verb::CONFIRM_STATE, id + 1).unwrap();
    machine.serve_state(NOW, Verb::REPORT_STATE, u32::MAX, &to_payload(&"cause").unwrap()).unwrap();

    assert_eq!(machine.departure_losses(), [""; 0]);
    assert_eq!(request(machine, Verb::READ_STATE, Position { id, offset: 1 }).unwrap(), vec![7_u8; 2]);
}

#[test]
fn only_one_of_two_runs_with_a_copy_may_use_it() {
    let query = |reader: &str| Query {
        reader: reader.into(),
        epoch: 0,
        previous: Some("old".into()),
        is_takeover: false,
        waits: true,
    };
    for rival in ["old", "third"] {
        let mut machine = old_owner(10);
        let reply = request(&mut machine, Verb::OPEN_STATE, query("new")).unwrap();
        let (manifest, _) = Manifest::decode(&reply).unwrap();
        if rival == "old" {
            assert!(machine.kept_state(0, &query(rival)).is_some());
        } else {
            request(&mut machine, Verb::OPEN_STATE, query(rival)).unwrap();
            request(&mut machine, Verb::CONFIRM_STATE, manifest.id).unwrap();
        }
        assert!(request(&mut machine, Verb::CONFIRM_STATE, manifest.id).unwrap_err().contains("another run"));
    }
}
