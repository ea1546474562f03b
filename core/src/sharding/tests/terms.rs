//! Tests a membership view that returns to an earlier state. Random histories rarely delay a single claim for long
//! enough to cover this case.

use std::time::Duration;

use super::world::{World, ms};
use crate::claims::Board;
use crate::clock::Now;
use crate::kv::Mergeable as _;
use crate::sharding::rules::Rule;
use crate::sharding::*;
use crate::test_support::shard_history::History;

/// Two nodes with one shard, whose boards are exchanged only on request.
struct Pair {
    now: Duration,
    machines: [ShardMachine; 2],
    boards: [Board; 2],
    history: History,
}

impl Pair {
    fn input(&mut self, node: usize, input: Input) {
        let machine = &mut self.machines[node];
        machine.handle(self.now, input);
        machine.step(self.now);
        while let Some(output) = machine.poll_output() {
            match output {
                Output::Start { shard, .. } => _ = self.history.begin(self.now, node, shard, 0),
                Output::Publish(change) => {
                    change.apply(&mut self.boards[node], Now::read());
                    machine.handle(self.now, Input::Published(Ok(())));
                    machine.handle(self.now, Input::Board(self.boards[node].clone()));
                    machine.step(self.now);
                }
                _ => {}
            }
        }
    }

    fn deliver(&mut self, to: usize, board: &Board) {
        self.boards[to].join(board, Now::read());
        self.input(to, Input::Board(self.boards[to].clone()));
    }
}

fn history(removed: Option<Rule>) -> Result<(), String> {
    let machines = [0, 1].map(|node| {
        let own = Peer::new(format!("n{node}"), "");
        let config = Config { own, incarnation: node + 1, shards: 1, ..World::new(0, 0, false).config };
        ShardMachine::new(Duration::ZERO, config).without(removed)
    });
    let mut pair = Pair { now: Duration::ZERO, machines, boards: Default::default(), history: History::default() };
    let instances = ["n0", "n1"].map(|id| (id.into(), Pulse { heartbeat: 0, healthy: true })).into();
    let ring = RingView { instances, joined: true, ..RingView::default() };
    for node in [0, 1].repeat(10) {
        pair.now += ms(200);
        pair.input(node, Input::Ring(ring.clone()));
        pair.deliver(node, &pair.boards[1 - node].clone());
    }
    let owner = (0..2).find(|node| !pair.history.held_by(*node).is_empty()).unwrap();

    // The shard crashes. Its owner starts draining and then cancels the drain. The other node receives only the claim
    // that was published during the drain.
    pair.history.end(pair.now, owner, 0);
    pair.input(owner, Input::Stopped { shard: 0, clean: false });
    pair.input(owner, Input::Drain(true));
    let drained = pair.boards[owner].clone();
    pair.now += ms(1500);
    pair.input(owner, Input::Drain(false));
    pair.deliver(1 - owner, &drained);
    assert_eq!(pair.history.held_by(1 - owner), [0]);
    pair.history.check(pair.now + ms(1))
}

#[test]
fn an_old_claim_does_not_count_as_agreement_when_the_view_returns() {
    history(None).unwrap();
    assert!(history(Some(Rule::Terms)).unwrap_err().starts_with("overlap"));
}
