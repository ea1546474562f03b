#![allow(clippy::unwrap_used)]

use std::sync::atomic::{AtomicU32, Ordering};

use annulus_core::backoff::Backoff;
use annulus_core::test_support::members::alive_at;
use annulus_core::wire::compact::{Compact, CompactMessage, CrashMessage};
use annulus_core::wire::message::Ping;
use annulus_core::wire::{Key, Keyring, PacketOptions, encode_request};
use bytes::Bytes;
use futures_util::FutureExt as _;
use rand::rngs::StdRng;
use tokio::io::AsyncReadExt as _;
use tokio::sync::mpsc;

use super::*;
use crate::actors::diagnostics::death::Death;
use crate::actors::diagnostics::events::EventHub;
use crate::actors::run_local;
use crate::actors::supervision::guard::{self, ChildEvent, ChildStatus, RestartPolicy};
use crate::transport::{BoxFuture, Counters, InboundPacket, MemoryNetwork, MemoryTransport, Stream};

const US: &str = "10.0.0.1:7946";
const MEMBER: &str = "10.0.0.2:7946";

fn shared(transport: Arc<dyn Transport>, options: &PacketOptions) -> Arc<TransportShared> {
    let wire = WireOptions::new(options.clone());
    let member = |address: &str| Arc::new(alive_at(address, address.parse().unwrap(), std::time::Instant::now()));
    let members = Members { list: [US, MEMBER].map(member).into(), ..Members::default() };
    Arc::new(TransportShared {
        env: Env::default(),
        transport,
        advertised: US.parse().unwrap(),
        members: Arc::new(ArcSwap::from_pointee(members)),
        plaintext: None,
        tag: None,
        queue: Arc::default(),
        rejected_peers: RejectedPeers::new(EventHub::default(), wire.clone()),
        wire,
        stream_timeout: Duration::from_secs(60),
        requests: actix::Context::<crate::actors::membership::Membership>::new().address().recipient(),
        transfers: actix::Context::<crate::actors::gossip::Gossip>::new().address().recipient(),
        budget: ByteBudget::default(),
        streams: Arc::default(),
        leaving: CancellationToken::new(),
    })
}

fn options(label: &str, key: Option<u8>) -> PacketOptions {
    let keys = key.map(|fill| Key::new(&[fill; 16]).unwrap());
    PacketOptions { label: label.parse().unwrap(), keyring: Keyring::new(keys).unwrap(), ..PacketOptions::default() }
}

#[test]
fn decode_error_is_sent_to_a_peer_with_the_same_label_but_not_to_a_foreign_one() {
    run_local(async {
        let ping = StreamMessage::Ping(Ping { seq_no: 1, node: "n".into(), source: None });
        let request = |options: &PacketOptions| encode_request(&ping, options, &mut rand::make_rng::<StdRng>());
        let plain = options("prod", None);
        let keyed = options("prod", Some(1));
        let damaged = [&request(&plain)[..6], &[99]].concat().into();
        let rows: [(&PacketOptions, Bytes, Result<&str, ()>); 5] = [
            (&keyed, request(&plain), Ok("the message is not encrypted, but the receiver requires encryption")),
            (&keyed, request(&options("prod", Some(2))), Ok("none of the receiver's keys decrypts the message")),
            (&plain, damaged, Ok("unknown message type 99")),
            (&plain, request(&options("other", None)), Err(())),
            (&plain, request(&options("", None)), Err(())),
        ];
        for (own, request, expected) in rows {
            let network = MemoryNetwork::new();
            let shared = shared(Arc::new(network.endpoint(US.parse().unwrap())), own);
            let _actor = TransportActor::new(shared.clone()).start();
            let peer = network.endpoint("10.0.0.2:7946".parse().unwrap());
            let deadline = tokio::time::Instant::now() + Duration::from_secs(60);
            let mut stream = peer.connect(US.parse().unwrap(), deadline).await.unwrap();
            streams::write(&mut stream, &request).await.unwrap();
            let limits = ReadLimits::new(deadline, MAX_STREAM);
            // The node's reply is encrypted too, so decode it with the node's key.
            let budget = ByteBudget::default();
            let side = StreamSide::Dialed;
            let answer = streams::read(&mut stream, own, side, &limits, &mut budget.permit()).await;
            match (answer, expected) {
                (Ok(Received { message: StreamMessage::Error(text), .. }), Ok(expected)) => assert_eq!(text, expected),
                (Err(_), Err(())) => {}
                (answer, expected) => panic!("{answer:?} is not {expected:?}"),
            }
            assert_eq!(shared.streams.refused().values().sum::<u64>(), 1);
        }
    });
}

#[test]
fn one_way_stream_stays_open_until_the_peer_closes_it() {
    run_local(async {
        let network = MemoryNetwork::new();
        let shared = shared(Arc::new(network.endpoint(US.parse().unwrap())), &PacketOptions::default());
        let actor = TransportActor::new(shared).start();
        let peer = network.endpoint("10.0.0.2:7946".parse().unwrap());
        let to = peer.local_addr();
        let bytes = Bytes::from_static(b"news");
        let timeout = Duration::from_secs(60);
        let mut sent = Box::pin(actor.send(OpenStream { to, bytes, expect_reply: false, timeout }));
        let (mut stream, _) = peer.accept().await.unwrap();
        let mut news = [0; 4];
        stream.read_exact(&mut news).await.unwrap();
        // Yield enough times that the sender would finish if it were not waiting for this side to close.
        for _ in 0..100 {
            tokio::task::yield_now().await;
        }
        assert!(sent.as_mut().now_or_never().is_none(), "closing early would lose trailing data over TLS");
        drop(stream);
        assert!(sent.await.unwrap().unwrap().is_none());
    });
}

#[test]
fn watches_are_limited_and_stay_open_until_they_expire_or_the_node_leaves() {
    run_local(async {
        tokio::time::pause();
        let network = MemoryNetwork::new();
        let options = options("prod", Some(1));
        let shared = shared(Arc::new(network.endpoint(US.parse().unwrap())), &options);
        let _actor = TransportActor::new(shared.clone()).start();
        let peer = network.endpoint(MEMBER.parse().unwrap());
        let request = watch_request(&options);
        let watch = async || {
            let start = tokio::time::Instant::now();
            let mut stream = peer.connect(US.parse().unwrap(), start + Duration::from_secs(1)).await.unwrap();
            streams::write(&mut stream, &request).await.unwrap();
            let received = streams::wait_for_close(&mut stream).await;
            (start.elapsed().as_secs(), received.len())
        };

        let mut ends = futures_util::future::join_all((0..9).map(|_| watch())).await;
        ends.sort_unstable();
        assert_eq!(ends[0], (0, 0));
        assert_eq!(ends[1..], [(360, 0); 8]);
        assert_eq!(shared.streams.refused(), [("too_many_watches", 1)].into());

        let leave = async {
            tokio::time::sleep(Duration::from_secs(5)).await;
            assert_eq!(shared.streams.active(), 0, "a watch does not delay other streams");
            shared.leaving.cancel();
        };
        assert_eq!(tokio::join!(watch(), leave).0, (5, 1));
    });
}

#[test]
fn a_watch_through_a_proxy_is_declined() {
    // A sidecar connects from this host, and a forwarder to another port.
    for (bound, source) in [(US, "127.0.0.6:7946"), (US, "10.0.0.1:15001"), ("10.0.0.1:17946", MEMBER)] {
        run_local(async {
            let network = MemoryNetwork::new();
            let options = options("prod", Some(1));
            let bound = bound.parse().unwrap();
            let _actor = TransportActor::new(shared(Arc::new(network.endpoint(bound)), &options)).start();
            let proxy = network.endpoint(source.parse().unwrap());
            let mut stream = proxy.connect(bound, tokio::time::Instant::now() + Duration::from_secs(60)).await.unwrap();
            streams::write(&mut stream, &watch_request(&options)).await.unwrap();
            assert_eq!(stream.read_u8().await.unwrap(), 0, "from {source}");
        });
    }
}

fn watch_request(options: &PacketOptions) -> Bytes {
    let watch = Compact { from: "n".into(), body: CompactMessage::Crash(CrashMessage::Watch) };
    encode_request(&StreamMessage::User(watch.encode()), options, &mut rand::make_rng::<StdRng>())
}

/// Starts an actor with `transport: udp`, and returns a function that streams an encrypted request with a given id.
fn one_way_sender(network: &MemoryNetwork, to: SocketAddr) -> impl AsyncFn(u32) -> bool + use<> {
    let options = options("prod", Some(1));
    let mut shared = shared(Arc::new(network.endpoint(US.parse().unwrap())), &options);
    Arc::get_mut(&mut shared).unwrap().plaintext = Some(TransportKind::Udp);
    let actor = TransportActor::new(shared).start();
    async move |id: u32| {
        let save = Compact { from: "n".into(), body: CompactMessage::Save { id: id.into(), pairs: Bytes::new() } };
        let bytes = encode_request(&StreamMessage::User(save.encode()), &options, &mut rand::make_rng::<StdRng>());
        let stream = OpenStream { to, bytes, expect_reply: false, timeout: Duration::from_secs(60) };
        actor.send(stream).await.unwrap().is_ok()
    }
}

#[test]
fn one_way_streams_stay_within_the_limits_of_a_peer_that_sends_no_receipts() {
    run_local(async {
        tokio::time::pause();
        let mut limits = crate::transport::Limits::default();
        limits.streams.stranger = crate::transport::Rate { per_second: 50.0, burst: 250 };
        let network = MemoryNetwork::new();
        let peer = Arc::new(network.endpoint_with("10.0.0.2:7946".parse().unwrap(), limits));
        let send = one_way_sender(&network, peer.local_addr());
        let listener = peer.clone();
        task::spawn_local(async move {
            while let Ok((stream, _)) = listener.accept().await {
                task::spawn_local(async move {
                    tokio::time::sleep(Duration::from_millis(5)).await;
                    drop(stream);
                });
            }
        });
        for _ in 0..30 {
            futures_util::future::join_all((0..30).chain(20..30).map(async |id| send(id).await)).await;
        }
        assert_eq!(peer.counters().snapshot().streams_in, 900, "queued requests are not repeated");
    });
}

#[test]
fn hanging_one_way_streams_do_not_block_later_ones() {
    run_local(async {
        tokio::time::pause();
        let network = MemoryNetwork::new();
        let peer = network.endpoint("10.0.0.2:7946".parse().unwrap());
        let send = one_way_sender(&network, peer.local_addr());
        let sends = (0..16).map(async |number: u32| {
            tokio::time::sleep(Duration::from_millis(200) * number).await;
            send(number).await
        });
        futures_util::future::join_all(sends).await;
        for _ in 0..16 {
            assert!(tokio::time::timeout(Duration::from_secs(1), peer.accept()).await.is_ok());
        }
    });
}

/// A transport whose `receive` and `accept` each panic on the first call, return an error on the second, and work from
/// then on.
struct Flaky {
    inner: MemoryTransport,
    receives: AtomicU32,
    accepts: AtomicU32,
}

fn fail(calls: &AtomicU32) -> io::Result<()> {
    match calls.fetch_add(1, Ordering::Relaxed) {
        0 => panic!("a bug"),
        1 => Err(io::Error::other("it will pass")),
        _ => Ok(()),
    }
}

impl Transport for Flaky {
    fn local_addr(&self) -> SocketAddr {
        self.inner.local_addr()
    }

    fn try_send_packet(&self, to: SocketAddr, bytes: &[u8]) -> io::Result<()> {
        self.inner.try_send_packet(to, bytes)
    }

    fn recv_packets<'a>(&'a self, into: &'a mut Vec<InboundPacket>, max: usize) -> BoxFuture<'a, io::Result<()>> {
        Box::pin(async move {
            fail(&self.receives)?;
            self.inner.recv_packets(into, max).await
        })
    }

    fn connect(&self, to: SocketAddr, deadline: tokio::time::Instant) -> BoxFuture<'_, io::Result<Box<dyn Stream>>> {
        self.inner.connect(to, deadline)
    }

    fn accept(&self) -> BoxFuture<'_, io::Result<(Box<dyn Stream>, SocketAddr)>> {
        Box::pin(async move {
            // Fail only after the receive loop has had its failures, so that the actor sees each failure separately.
            if self.receives.load(Ordering::Relaxed) < 3 {
                std::future::pending::<()>().await;
            }
            fail(&self.accepts)?;
            self.inner.accept().await
        })
    }

    fn close(&self) {
        self.inner.close();
    }

    fn counters(&self) -> &Counters {
        self.inner.counters()
    }
}

#[test]
fn failed_io_loop_restarts_the_actor_which_resumes_receiving_and_accepting() {
    run_local(async {
        let network = MemoryNetwork::new();
        let inner = network.endpoint(US.parse().unwrap());
        let flaky = Flaky { inner, receives: AtomicU32::new(0), accepts: AtomicU32::new(0) };
        let shared = shared(Arc::new(flaky), &PacketOptions::default());
        let (events, mut seen) = mpsc::unbounded_channel();
        let policy = RestartPolicy {
            backoff: Backoff::new(Duration::from_millis(1), Duration::from_secs(2)),
            ..RestartPolicy::default()
        };
        let actor = TransportActor::new(shared.clone());
        let (_address, _guarded) =
            guard::spawn(&Env::default(), ChildStatus::new("transport"), policy, events, actix::Context::new(), actor);
        let mut next_death = async || match seen.recv().await {
            Some(ChildEvent::Restarted { death, .. }) => death,
            _ => panic!("expected a restart"),
        };
        assert_eq!(next_death().await, Death::Panic("a bug".into()));
        assert_eq!(next_death().await, Death::Stop, "an error other than a closed transport");

        let peer = network.endpoint("10.0.0.2:7946".parse().unwrap());
        let accepts = [next_death().await, next_death().await];
        assert_eq!(accepts, [Death::Panic("a bug".into()), Death::Stop]);
        peer.try_send_packet(US.parse().unwrap(), b"hello").unwrap();
        assert_eq!(&shared.queue.pop_batch(1).await[0].bytes[..], b"hello");
        let deadline = tokio::time::Instant::now() + Duration::from_secs(60);
        let mut stream = peer.connect(US.parse().unwrap(), deadline).await.unwrap();
        streams::write(&mut stream, &Bytes::from_static(&[99])).await.unwrap();
        let limits = ReadLimits::new(deadline, MAX_STREAM);
        let budget = ByteBudget::default();
        let side = StreamSide::Dialed;
        let options = PacketOptions::default();
        let answer = streams::read(&mut stream, &options, side, &limits, &mut budget.permit()).await;
        assert!(matches!(answer, Ok(Received { message: StreamMessage::Error(_), .. })), "{answer:?}");
    });
}
