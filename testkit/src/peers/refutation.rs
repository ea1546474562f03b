//! Scenarios in which a live member refutes a suspicion.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use annulus::swim::MemberState;

use super::core_node::CoreNode;
use super::until;

/// Suspends a peer until the first Annulus node suspects it, then resumes it. Returns the time until all Annulus nodes
/// saw every member alive again.
///
/// # Panics
/// If the peer was declared dead or did not refute the suspicion.
pub async fn peer_refutes(ours: &[&CoreNode], name: &str, pause: impl FnOnce(), resume: impl FnOnce()) -> Duration {
    let everyone = ours[0].alive();
    let everyone: Vec<&str> = everyone.iter().map(String::as_str).collect();
    let incarnation = || ours[0].member(name).unwrap().incarnation;
    let before = incarnation();
    pause();
    ours[0].sees_state(name, MemberState::Suspect).await;
    resume();
    let begin = Instant::now();
    for node in ours {
        node.sees(&everyone).await;
    }
    let took = begin.elapsed();
    assert!(incarnation() > before);
    assert!(!ours.iter().any(|node| node.saw_failure_of(name)));
    took
}

/// Cuts off an Annulus node until the peer logs that it suspects the node, then reconnects it. `newcomer` then joins
/// through the peer. Returns the time until `newcomer` has learned of the refutation.
pub async fn annulus_refutes(
    ours: &CoreNode,
    peer: SocketAddr,
    log: impl Fn() -> String,
    newcomer: &CoreNode,
) -> Duration {
    let as_seen_by = |node: &CoreNode| node.member(ours.name()).map(|member| (member.state, member.incarnation));
    let before = ours.member(ours.name()).unwrap().incarnation;
    let suspicion = format!("Suspect {} has failed", ours.name());
    let suspicions = || log().matches(&suspicion).count();
    let earlier = suspicions();
    ours.mute(true);
    until("the peer suspects us", async || suspicions(), |count| *count > earlier).await;
    ours.mute(false);
    let begin = Instant::now();
    let refuted = |seen: &Option<(MemberState, _)>| {
        seen.is_some_and(|(state, incarnation)| state == MemberState::Alive && incarnation > before)
    };
    until("we refute", async || as_seen_by(ours), refuted).await;
    newcomer.join(peer).await.unwrap();
    until("the newcomer knows the refutation", async || as_seen_by(newcomer), refuted).await;
    begin.elapsed()
}
