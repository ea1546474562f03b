//! Tests cluster labels over real sockets. A cluster adds and then changes its label under load without an outage, and
//! two clusters with different labels stay separate.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use annulus::config::MemberlistConfig;
use annulus::http::types::{LabelPlan, LabelStep};
use annulus::{Node, NodeEvent};
use annulus_core::wire::Label;
use annulus_testkit::checks::workload::Workload;
use annulus_testkit::cluster::fleet::{Fleet, RING, id, live_members, member_state, ring_ids, until};
use futures_util::{FutureExt, StreamExt as _};

const NODES: usize = 4;

/// The configuration change for one round of a rollout.
type Round = fn(&mut MemberlistConfig);

/// Performs a rolling restart for each round while the other nodes keep working. The label plan must report the round
/// as safe before every restart.
async fn roll_out(rounds: &'static [(LabelStep, Round)], to: &str) {
    let round_of = Arc::new((0..=NODES).map(|_| AtomicUsize::new(0)).collect::<Vec<_>>());
    let mut fleet = Fleet::start(NODES, {
        let round_of = round_of.clone();
        move |number, config| {
            let round = round_of[number].load(Ordering::SeqCst);
            for (_, change) in &rounds[..=round] {
                change(&mut config.memberlist);
            }
            // This is a restart, so the instance keeps its place in the ring.
            config.rings[0].unregister_on_shutdown = false;
        }
    })
    .await;
    let mut work = Workload::start(&fleet.nodes);
    for (round, (step, _)) in rounds.iter().enumerate().skip(1) {
        for node in &fleet.nodes {
            safe(node, *step, to).await;
        }
        for number in 1..=NODES {
            round_of[number].store(round, Ordering::SeqCst);
            let node = fleet.take(&id(number));
            let mut events: Vec<_> = fleet.nodes.iter().map(Node::events).collect();
            work.retire(node.id()).await;
            node.leave().await;
            let node = fleet.add(number).await;
            fleet.complete().await;
            work.add(&node);
            work.wait_for_progress().await;
            for events in &mut events {
                while let Some(event) = events.next().now_or_never().flatten() {
                    assert!(!matches!(event, NodeEvent::MemberFailed { .. }), "round {round}: {event:?}");
                }
            }
        }
    }
    for node in &fleet.nodes {
        let plan = safe(node, LabelStep::Done, to).await;
        assert!(plan.in_the_way.is_empty());
        until("all send the label", async || node.labels().unwrap().sent.get(to) == Some(&NODES)).await;
    }
    let report = work.stop().await;
    report.assert_no_failures();
    report.assert_nothing_lost(&fleet.nodes).await;
    fleet.stop().await;
}

/// Polls the plan until it is safe. The only acceptable blocker is a member that has not been seen yet.
async fn safe(node: &Node, step: LabelStep, to: &str) -> LabelPlan {
    let mut last = None;
    until("the plan is safe", async || {
        let plan = node.plan_label(Some(Label::new(to).unwrap())).await.unwrap();
        assert_eq!(plan.step, step, "{}: {plan:?}", node.id());
        last = Some(plan);
        last.as_ref().is_some_and(|plan| plan.safe)
    })
    .await;
    last.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn label_plan_names_the_node_that_missed_a_round() {
    let fleet = Fleet::start(3, |number, config| {
        // The third node missed the first step of the label change, which disables label verification.
        config.memberlist.cluster_label_verification_disabled = number != 3;
    })
    .await;
    let plan = fleet.nodes[0].plan_label(Some(Label::new("prod").unwrap())).await.unwrap();
    assert_eq!((plan.step, plan.safe), (LabelStep::Send, false), "{plan:?}");
    assert_eq!(plan.in_the_way.keys().collect::<Vec<_>>(), [&id(3)]);
    // The node reports the traffic that it rejected.
    until("the refusal is counted", async || {
        fleet.nodes[2].labels().unwrap().refused.contains_key("prod")
            && fleet.nodes[2].metrics().contains(r#"annulus_foreign_label_total{label="prod"}"#)
    })
    .await;
    assert_eq!(live_members(&fleet.nodes[2]).len(), 3, "a label probe must not cause suspicion");
    fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clusters_with_different_labels_stay_separate_in_either_join_direction() {
    let ours = Fleet::start(2, |_, config| config.memberlist.cluster_label = "ours".into()).await;
    // The other cluster is in the middle of a rollout and accepts any label.
    let theirs = Fleet::empty(|number, config| {
        config.node.id = format!("their-{number}");
        config.memberlist.cluster_label = "theirs".into();
        config.memberlist.cluster_label_verification_disabled = true;
    });
    let open = theirs.builder(1).start().await.unwrap();
    until("they have a ring of their own", async || ring_ids(&open) == ["their-1"]).await;

    // Joining an address that now belongs to the other cluster fails, because its response is rejected.
    let refused = ours.nodes[0].join(vec![open.gossip_addr().unwrap()]).await;
    assert!(refused.as_ref().is_err_and(|error| error.to_string().contains("theirs")), "{refused:?}");
    assert_eq!(ring_ids(&ours.nodes[0]), [id(1), id(2)]);
    assert_eq!(member_state(&ours.nodes[0], "their-1"), None);
    until("the answer is counted", async || ours.nodes[0].labels().unwrap().refused.contains_key("theirs")).await;

    // A join from the other cluster gets no response.
    let refused = open.join(vec![ours.nodes[1].gossip_addr().unwrap()]).await;
    assert!(refused.is_err(), "{refused:?}");
    until("the stream is counted", async || ours.nodes[1].labels().unwrap().refused.contains_key("theirs")).await;
    assert_eq!(ours.nodes[1].ring(RING).unwrap().snapshot().instances().len(), 2);
    open.stop().await;
    ours.stop().await;
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_cluster_without_a_label_gets_one_in_three_rounds_under_load() {
        const ROUNDS: &[(LabelStep, Round)] = &[
            (LabelStep::Accept, |_| {}),
            (LabelStep::Accept, |memberlist| memberlist.cluster_label_verification_disabled = true),
            (LabelStep::Send, |memberlist| memberlist.cluster_label = "prod".into()),
            (LabelStep::Verify, |memberlist| memberlist.cluster_label_verification_disabled = false),
        ];
        roll_out(ROUNDS, "prod").await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_cluster_changes_its_label_and_never_accepts_any_other() {
        const ROUNDS: &[(LabelStep, Round)] = &[
            (LabelStep::Accept, |memberlist| memberlist.cluster_label = "old".into()),
            (LabelStep::Accept, |memberlist| memberlist.accepted_labels = vec!["new".into()]),
            (LabelStep::Send, |memberlist| {
                memberlist.cluster_label = "new".into();
                memberlist.accepted_labels = vec!["old".into()];
            }),
            (LabelStep::Verify, |memberlist| memberlist.accepted_labels.clear()),
        ];
        roll_out(ROUNDS, "new").await;
    }
}
