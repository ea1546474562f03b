//! Asks on real threads and loopback sockets.

use annulus::config::StoreKind;
use annulus::ring::Instance;
use annulus::sharding::MessageErrorKind::{self, *};
use annulus::stores::memory::Memory;
use annulus::testing::RING;
use annulus::{Config, Node, key_hash};
use annulus_core::payload::to_payload;
use annulus_core::sharding::frame::{Frame, Request, Verb};
use annulus_testkit::PortLease;
use annulus_testkit::certificates::{Authority, MemberFiles};
use sha2::{Digest as _, Sha256};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::replica::{ACTOR, AskId as _, Log, Push, actor, builder};

/// Starts an instance at `port`, or else a node that only reads the ring.
async fn node(id: &str, port: Option<u16>, memory: &Memory, files: Option<&MemberFiles>) -> Node {
    let address = format!("127.0.0.1:{}", port.unwrap_or(1));
    let config = Config::builder(id).store(StoreKind::InMemory).address(&address).ring(RING);
    let config = config.bind("127.0.0.1".parse().unwrap(), 0).with(|config| {
        config.rings[0].join = port.is_some();
        files.iter().for_each(|one| one.apply(config));
    });
    let node = Node::builder(config.build().unwrap()).memory_store(memory.clone());
    if port.is_some() { node.instance_actor(RING, ACTOR) } else { node }.start().await.unwrap()
}

#[test]
fn mutual_tls_admits_only_members() {
    actix::System::new().block_on(async {
        let memory = Memory::new();
        let member = MemberFiles::of(&Authority::new("ours"));
        let outsider = MemberFiles::of(&Authority::new("theirs"));
        let port = PortLease::new(1);
        let owner = node("owner", Some(port.ports()[0]), &memory, Some(&member)).await;
        let log = Log::default();
        port.release();
        actor(builder(&owner), &log).start().await.unwrap();
        for (number, files, expected) in
            [(1, Some(&outsider), Err(Refused)), (2, None, Err(Unavailable)), (3, Some(&member), Ok(()))]
        {
            let sender = node("sender", None, &memory, files).await;
            sender.ring(RING).unwrap().wait_for_instances(1).await.unwrap();
            let gateway = builder(&sender).start_gateway().unwrap();
            let result = gateway.ask_id("owner", Push(vec![number])).await;
            assert_eq!(result.clone().map_err(|error| error.kind()), expected, "{number}: {result:?}");
            sender.stop().await;
        }
        assert_eq!(log.take(), [3]);
        assert_eq!(owner.leave().await.unfinished, [""; 0]);
    });
}

/// Sends a frame, and returns the kind of the failure in response, if any.
async fn exchange(stream: &mut TcpStream, frame: Frame<'_>) -> Option<MessageErrorKind> {
    let mut bytes = Vec::new();
    frame.encode(&mut bytes);
    stream.write_all(&bytes).await.unwrap();
    bytes.clear();
    loop {
        match Frame::decode(&bytes, 1024).unwrap() {
            Some((Frame::Failure(_, kind, _), _)) => return Some(kind),
            Some((Frame::Reply(..), _)) => return None,
            Some((other, _)) => panic!("{other:?}"),
            None => assert_ne!(stream.read_buf(&mut bytes).await.unwrap(), 0),
        }
    }
}

/// Returns the number by which a greeting names an instance.
pub(super) fn released_digest(node: &Node, id: &str) -> u64 {
    let entry = node.ring(RING).unwrap().snapshot().desc().instances.get(id).cloned().unwrap();
    let key = format!("{}{}", node.config().kv.prefix, node.config().rings[0].key);
    let mut hashed = Vec::new();
    for text in [key.as_str(), id] {
        hashed.extend((text.len() as u64).to_be_bytes());
        hashed.extend(text.bytes());
    }
    hashed.extend(entry.registered_timestamp.to_be_bytes());
    hashed.extend(entry.tokens.iter().flat_map(|token| token.to_be_bytes()));
    u64::from_be_bytes(Sha256::digest(&hashed)[..8].try_into().unwrap()) ^ entry.versions[&Instance::IDENTITY_FEATURE]
}

/// Later releases must accept these frames.
#[test]
fn the_greeting_has_a_digest_of_the_entry_and_a_request_has_the_hash_of_the_actors_name() {
    actix::System::new().block_on(async {
        let port = PortLease::new(1).release()[0];
        let owner = node("owner", Some(port), &Memory::new(), None).await;
        let address = ("127.0.0.1", port);
        let log = Log::default();
        actor(builder(&owner), &log).start().await.unwrap();
        let ring = owner.ring(RING).unwrap();
        ring.wait_for_instances(1).await.unwrap();

        let digest = released_digest(&owner, "owner");
        let mut stream = TcpStream::connect(address).await.unwrap();
        assert_eq!(exchange(&mut stream, Frame::Hello(!digest, b"")).await, Some(Unavailable));
        let mut stream = TcpStream::connect(address).await.unwrap();
        assert_eq!(exchange(&mut stream, Frame::Hello(digest, b"")).await, None);
        let payload = &to_payload(&[7_u64].as_slice()).unwrap();
        let ask =
            Request { id: 1, verb: Verb::ASK, shard: key_hash(ACTOR), timeout_ms: 60_000, name: b"push", payload };
        for (request, expected) in [
            (Request { verb: Verb::TELL, ..ask }, Some(Unsupported)),
            (Request { verb: Verb::READ_STATE, ..ask }, Some(Unsupported)),
            (Request { payload: &[0xff], ..ask }, Some(Encoding)),
            (ask, None),
        ] {
            assert_eq!(exchange(&mut stream, Frame::Request(request)).await, expected);
        }
        assert_eq!(log.take(), [7]);
        owner.stop().await;
    });
}
