//! Floods an unencrypted cluster with replayed packets and forged leave messages.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use annulus::Node;
use annulus::swim::MemberState;
use annulus_core::wire::{Dead, Message, PacketOptions, encode_message, encode_packets};
use bytes::Bytes;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use rand::{SeedableRng as _, rngs::SmallRng};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::task::JoinHandle;

use crate::sized;
use annulus_testkit::cluster::fleet::{
    Fleet, all_identities, assert_same_identities, id, live_members, member_state, until, until_with_state,
};

/// The maximum number of recorded packets.
const KEPT: usize = 20_000;

/// A relay in front of a member that forwards packets and streams, and records the packets.
struct Recorder {
    packets: Arc<Mutex<Vec<Bytes>>>,
    tasks: Vec<JoinHandle<()>>,
}

impl Recorder {
    /// Relays traffic from these sockets to `inside`.
    fn start(udp: UdpSocket, tcp: TcpListener, inside: SocketAddr) -> Self {
        let packets = Arc::<Mutex<Vec<Bytes>>>::default();
        let kept = packets.clone();
        let packets_on = tokio::spawn(async move {
            let mut buffer = vec![0; 65_536];
            while let Ok((length, _)) = udp.recv_from(&mut buffer).await {
                let _ = udp.send_to(&buffer[..length], inside).await;
                let mut kept = kept.lock().unwrap();
                if kept.len() < KEPT {
                    kept.push(Bytes::copy_from_slice(&buffer[..length]));
                }
            }
        });
        let streams_on = tokio::spawn(async move {
            while let Ok((mut outside, _)) = tcp.accept().await {
                tokio::spawn(async move {
                    let Ok(mut inside) = TcpStream::connect(inside).await else { return };
                    let _ = tokio::io::copy_bidirectional(&mut outside, &mut inside).await;
                });
            }
        });
        Self { packets, tasks: vec![packets_on, streams_on] }
    }
}

impl Drop for Recorder {
    fn drop(&mut self) {
        self.tasks.iter().for_each(JoinHandle::abort);
    }
}

/// Sends packets quickly, with occasional pauses so that the test stresses the protocol and not the socket buffer.
async fn flood(socket: &UdpSocket, packets: &[Bytes], to: &[Node]) {
    for (number, packet) in packets.iter().enumerate() {
        for node in to {
            let _ = socket.send_to(packet, node.gossip_addr().unwrap()).await;
        }
        if number % 50 == 0 {
            tokio::task::yield_now().await;
        }
    }
}

/// Returns forged messages that claim that members left or died.
fn forged(fleet: &Fleet, round: u32) -> Vec<Bytes> {
    let mut nonces = StdRng::seed_from_u64(round.into());
    let names: Vec<_> = fleet.nodes.iter().map(Node::id).collect();
    let goodbyes = names.iter().flat_map(|name| {
        names.iter().map(move |from| {
            let incarnation = round.wrapping_mul(7) % 1000;
            encode_message(&Message::Dead(Dead { incarnation, node: (*name).into(), from: (*from).into() }))
        })
    });
    goodbyes.flat_map(|dead| encode_packets(&[dead], &PacketOptions::default(), true, &mut nonces)).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replayed_packets_and_forged_leave_messages_remove_no_member_permanently() {
    let (udp, tcp) = loop {
        let udp = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        if let Ok(tcp) = TcpListener::bind(udp.local_addr().unwrap()).await {
            break (udp, tcp);
        }
    };
    let outside = udp.local_addr().unwrap();
    let mut fleet = Fleet::start(2, move |number, config| {
        if number == 3 {
            config.memberlist.advertise_addr = outside.ip().to_string();
            config.memberlist.advertise_port = outside.port();
        }
    })
    .await;
    let recorded = fleet.add(3).await;
    let recorder = Recorder::start(udp, tcp, recorded.gossip_addr().unwrap());
    fleet.complete().await;
    // Stop a member and restart it later, so that the recorded packets include stale reports of its death.
    let doomed = fleet.add(4).await;
    fleet.complete().await;
    fleet.take(&id(4));
    doomed.stop().await;
    until("its death is known", async || {
        fleet.nodes.iter().all(|node| member_state(node, &id(4)) == Some(MemberState::Dead))
    })
    .await;
    fleet.add(4).await;
    fleet.complete().await;
    let before = all_identities(&fleet);

    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let mut rng = SmallRng::seed_from_u64(1);
    let (rounds, each) = sized((2, 2_000), (20, 20_000));
    let mut sent = 0;
    for round in 0..rounds {
        let mut packets = recorder.packets.lock().unwrap().clone();
        assert!(packets.len() > 50, "only {} packets were recorded", packets.len());
        packets.shuffle(&mut rng);
        let packets: Vec<_> = packets.iter().cycle().take(each).cloned().collect();
        sent += packets.len();
        flood(&socket, &packets, &fleet.nodes).await;
        flood(&socket, &forged(&fleet, round), &fleet.nodes).await;
        until_with_state(
            "all are members again",
            || fleet.nodes.iter().map(live_members).collect::<Vec<_>>(),
            async || fleet.nodes.iter().all(|node| live_members(node).len() == 4),
        )
        .await;
        fleet.complete().await;
    }
    assert_same_identities(&fleet, &before);
    for node in &fleet.nodes {
        assert!(node.actors().iter().all(|actor| actor.total_restarts() == 0), "{:?}", node.actors());
    }
    println!(
        "SOAK replay: {sent} recorded packets sent again to each of 4 members in {rounds} rounds, with forged goodbyes; all are members"
    );
    fleet.stop().await;
}
