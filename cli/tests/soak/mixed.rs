//! Restarts the nodes of mixed Annulus and dskit fleets (three to ten nodes) one at a time. All must agree on owners
//! and partitions, for the whole ring and for tenants' shards.

use annulus::Node;
use annulus_testkit::cluster::mixed_partitions::{
    PartitionView, dskit, node, wait_for_partitions, wait_for_same_routing,
};
use annulus_testkit::peers::dskit::DskitPeer;

use crate::sized;

enum Member {
    Ours(Node),
    Theirs(DskitPeer),
}

impl Member {
    /// Starts a node, alternating between Annulus and dskit.
    async fn start(number: usize, through: Option<&Node>) -> Option<Self> {
        let seeds: Vec<_> = through.and_then(Node::gossip_addr).into_iter().collect();
        if number % 2 == 1 {
            return Some(Self::Ours(node(number, &seeds, true).await));
        }
        let peer = dskit(number).await?;
        peer.join(through?).await.unwrap();
        Some(Self::Theirs(peer))
    }

    async fn leave(self) {
        match self {
            Self::Ours(node) => assert!(node.leave().await.unfinished.is_empty()),
            Self::Theirs(peer) => peer.leave().await,
        }
    }
}

fn partition(number: usize) -> (i32, (String, Vec<String>)) {
    let owner = if number % 2 == 1 { format!("node-{number}") } else { format!("theirs-{number}") };
    (number as i32, ("ACTIVE".to_owned(), vec![owner]))
}

async fn agree(members: &[Member], wanted: &PartitionView) {
    let ours: Vec<&Node> =
        members.iter().filter_map(|it| if let Member::Ours(it) = it { Some(it) } else { None }).collect();
    let theirs: Vec<&DskitPeer> =
        members.iter().filter_map(|it| if let Member::Theirs(it) = it { Some(it) } else { None }).collect();
    wait_for_partitions(&ours, &theirs, wanted).await;
    for node in ours {
        for peer in &theirs {
            wait_for_same_routing(node, peer).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mixed_fleets_route_identically_across_restarts() {
    let sizes = sized(3..=3, 3..=10);
    let mut restarts = 0;
    for size in sizes.clone() {
        let Some(Member::Ours(first)) = Member::start(1, None).await else { return };
        let mut members = vec![Member::Ours(first.clone())];
        for number in 2..=size {
            let Some(member) = Member::start(number, Some(&first)).await else { return };
            members.push(member);
        }
        let wanted: PartitionView = (1..=size).map(partition).collect();
        agree(&members, &wanted).await;
        for number in 2..=size {
            members.remove(1).leave().await;
            members.push(Member::start(number, Some(&first)).await.unwrap());
            restarts += 1;
            agree(&members, &wanted).await;
        }
        drop(first);
        for member in members {
            member.leave().await;
        }
    }
    println!(
        "SOAK mixed: fleets of {} to {} nodes, half of them dskit's, {restarts} restarts; after each all named the same owners, shards \
         and partitions",
        sizes.start(),
        sizes.end()
    );
}
