//! Checks a connection between two members of replicated rows: its greeting, its encryption and its first request.
//!
//! `tests/releases/COMMIT/rows/connection.json` holds the frames that a member sent to the disk of `node-1` in
//! `settled.json`. The greeting begins a handshake with a gossip key.

use std::fs;
use std::path::Path;

use annulus_core::payload::from_payload;
use annulus_core::rows::model::message::Response;
use annulus_core::sharding::frame::{Frame, MAX_MESSAGE, Verb};
use annulus_core::wire::Key;
use annulus_testkit::checks::releases::released;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};

use super::{Disk, SETTLED, empty_cluster, reopen};
use crate::rows::fleet::with_gateway;

const FILE: &str = "connection.json";
const RECEIVER: usize = 1;

/// A sender's frames, in hexadecimal.
#[derive(Serialize, Deserialize)]
struct Frames {
    greeting: String,
    request: String,
}

fn encode(frame: Frame<'_>) -> Vec<u8> {
    let mut bytes = Vec::new();
    frame.encode(&mut bytes);
    bytes
}

fn decode(bytes: &[u8]) -> Frame<'_> {
    Frame::decode(bytes, MAX_MESSAGE).unwrap().unwrap().0
}

async fn read_frame(stream: &mut (impl AsyncRead + Unpin)) -> Vec<u8> {
    let length = stream.read_u32().await.unwrap();
    let mut bytes = length.to_be_bytes().to_vec();
    bytes.resize(4 + length as usize, 0);
    stream.read_exact(&mut bytes[4..]).await.unwrap();
    bytes
}

/// Listens in place of a member, and declines the handshake so that the request arrives in plaintext.
pub(super) fn record(fixture: &Path) {
    let builder = empty_cluster().configure(|_, config| config.memberlist.gossip_verify_incoming = false);
    let fleet = reopen(with_gateway(builder, RECEIVER), &Disk::read_all(&fixture.join(SETTLED)));
    let frames = fleet.cluster.run(async {
        let (mut stream, _) = fleet.cluster.host(RECEIVER).listen().accept().await;
        let greeting = read_frame(&mut stream).await;
        stream.write_all(&encode(Frame::Reply(0, b""))).await.unwrap();
        loop {
            let frame = read_frame(&mut stream).await;
            if matches!(decode(&frame), Frame::Request(request) if request.verb == Verb::ASK) {
                return Frames { greeting: hex::encode(greeting), request: hex::encode(frame) };
            }
        }
    });
    fs::write(fixture.join(FILE), format!("{:#}\n", serde_json::json!(frames))).unwrap();
}

/// A recorded handshake cannot be completed, because its ephemeral key is lost. The request therefore follows a new
/// handshake, which this test makes without the library's code.
#[test]
fn a_released_greeting_is_accepted_and_its_request_is_served_in_encrypted_records() {
    for file in released(&format!("rows/{FILE}")) {
        let frames: Frames = serde_json::from_slice(&fs::read(&file).unwrap()).unwrap();
        let greeting = hex::decode(frames.greeting).unwrap();
        let request = hex::decode(frames.request).unwrap();
        let disks = Disk::read_all(&file.with_file_name(SETTLED));
        let fleet = reopen(empty_cluster(), &disks);
        fleet.settle();
        let cluster = &fleet.cluster;
        let connect = async || cluster.host(0).connect(cluster.host(RECEIVER).address()).await.unwrap();

        let reply = cluster.run(async {
            let mut stream = connect().await;
            stream.write_all(&greeting).await.unwrap();
            read_frame(&mut stream).await
        });
        assert!(matches!(decode(&reply), Frame::Reply(0, [_, ..])), "{:?}", decode(&reply));

        let Frame::KeyedHello(wanted, label, _) = decode(&greeting) else { panic!("the greeting has no handshake") };
        let key = Key::from_base64(cluster.node(0).config().memberlist.encryption_keys[0].expose()).unwrap();
        let prologue = encode(Frame::Hello(wanted, label));
        let noise = snow::Builder::new("Noise_NNpsk0_25519_AESGCM_SHA256".parse().unwrap());
        let noise = noise.prologue(&prologue).unwrap().psk(0, key.message_secret()).unwrap();
        let mut handshake = noise.build_initiator().unwrap();
        let response = cluster.run(async {
            let mut stream = connect().await;
            let mut buffer = vec![0; u16::MAX.into()];
            let length = handshake.write_message(&[], &mut buffer).unwrap();
            stream.write_all(&encode(Frame::KeyedHello(wanted, label, &buffer[..length]))).await.unwrap();
            let reply = read_frame(&mut stream).await;
            let Frame::Reply(0, message) = decode(&reply) else { panic!("{:?}", decode(&reply)) };
            handshake.read_message(message, &mut buffer).unwrap();
            let mut cipher = handshake.into_transport_mode().unwrap();

            let length = cipher.write_message(&request, &mut buffer).unwrap();
            stream.write_u16(length.try_into().unwrap()).await.unwrap();
            stream.write_all(&buffer[..length]).await.unwrap();
            let mut record = vec![0; stream.read_u16().await.unwrap().into()];
            stream.read_exact(&mut record).await.unwrap();
            let length = cipher.read_message(&record, &mut buffer).unwrap();
            buffer[..length].to_vec()
        });

        let Frame::Reply(_, payload) = decode(&response) else { panic!("{:?}", decode(&response)) };
        let response: Response = from_payload(payload).unwrap();
        assert!(response.result.is_ok(), "{:?}", response.result);
        assert_eq!(response.stamp, disks[RECEIVER].saved().stamp());
    }
}
