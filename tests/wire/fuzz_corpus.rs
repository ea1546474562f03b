//! Runs the fuzz targets on seeds derived from the golden vectors and on every regression input.
//!
//! These are the fuzzer's own targets (`core/src/test_support/fuzz.rs`), run on stable Rust over a few hundred inputs.
//! `ANNULUS_WRITE_CORPUS=1 cargo test --test library fuzz_corpus::` writes the seeds to `fuzz/corpus/`. Keep the
//! fuzzer's findings in `fuzz/regressions/`.

use annulus_core::test_support::fuzz as targets;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use annulus_core::sharding::frame::{Frame, MessageErrorKind, Request, Verb};
use annulus_core::wire::compact::{Announcement, Beat, Compact, CompactMessage, Symbol, update_id};
use annulus_core::wire::message::StreamMessage;
use annulus_core::wire::{
    Compression, Key, Keyring, Label, PacketOptions, StreamDecoder, StreamSide, decode_packet, encode_message,
    encode_packets, encode_reply,
};
use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use rand::SeedableRng;
use rand::rngs::StdRng;
use serde_json::Value;

/// Runs one target over one input.
type Target = fn(&[u8]);

const TARGETS: [(&str, Target); 12] = [
    ("packet", targets::packet),
    ("stream", targets::stream),
    ("label", targets::label),
    ("encryption", targets::encryption),
    ("compression", targets::compression),
    ("compound", targets::compound),
    ("body", targets::body),
    ("push_pull", targets::push_pull),
    ("grafana_frame", targets::grafana_frame),
    ("compact", targets::compact),
    ("message_frame", targets::message_frame),
    ("rows_message", targets::rows_message),
];

/// The named seeds of each target.
#[derive(Default)]
struct Seeds(BTreeMap<&'static str, BTreeMap<String, Vec<u8>>>);

impl Seeds {
    fn add(&mut self, target: &'static str, name: &str, bytes: impl Into<Vec<u8>>) {
        self.0.entry(target).or_default().insert(name.to_owned(), bytes.into());
    }

    /// Adds the seeds derived from a packet. `choice` is the byte from which the targets select their options.
    fn packet(&mut self, name: &str, bytes: &[u8], choice: u8, options: &PacketOptions) {
        self.add("packet", name, [&[choice], bytes].concat());
        if bytes.first() == Some(&0xf4) {
            self.add("label", name, bytes);
        }
        let Ok(packet) = decode_packet(&Bytes::copy_from_slice(bytes), options) else { return };
        let parts: Vec<Bytes> = packet.messages.iter().map(encode_message).collect();
        for (index, part) in parts.iter().enumerate() {
            self.add("body", &format!("{name}-{index}"), part.clone());
        }
        let nonces = &mut StdRng::seed_from_u64(1);
        for (algorithm, compression) in [(0, Compression::Lzw), (1, Compression::Snappy)] {
            let options = PacketOptions { compression, ..PacketOptions::default() };
            let long = [&parts[..], &parts[..]].concat();
            for packed in encode_packets(&long, &options, false, nonces) {
                let clear = decode_packet(&packed, &options).is_ok().then_some(packed);
                let data = clear.and_then(|packed| compressed(&packed).map(<[u8]>::to_vec));
                let data = data.map(|data| [&[algorithm][..], &data].concat());
                data.into_iter().for_each(|data| self.add("compression", &format!("{name}-{algorithm}"), data));
            }
        }
        for packed in encode_packets(&[&parts[..], &parts[..]].concat(), &PacketOptions::default(), false, nonces) {
            self.add("compound", name, &packed[1..]);
            self.add("encryption", &format!("{name}-compound"), [&[0], &packed[..]].concat());
        }
        for (index, part) in parts.iter().enumerate() {
            self.add("encryption", &format!("{name}-{index}"), [&[choice | 16], &part[..]].concat());
        }
    }

    /// Adds the seeds derived from a stream.
    fn stream(&mut self, name: &str, bytes: &[u8], choice: u8, side: StreamSide, options: &PacketOptions) {
        let side_choice = u8::from(side == StreamSide::Dialed);
        self.add("stream", name, [&[choice, side_choice | 64], bytes].concat());
        if bytes.first() == Some(&0xf4) {
            self.add("label", name, bytes);
        }
        let mut decoder = StreamDecoder::new(options, side);
        let Ok(Some(message)) = decoder.feed(bytes).and_then(|()| decoder.poll()) else { return };
        let nonces = &mut StdRng::seed_from_u64(1);
        let plain = encode_reply(&message, &PacketOptions::default(), &Label::NONE, nonces);
        match message {
            StreamMessage::PushPull(_) => self.add("push_pull", name, [&[9], &plain[1..]].concat()),
            _ => self.add("body", name, plain),
        }
    }
}

/// Returns the payload of a compressed message, which follows the header of its last field.
fn compressed(message: &[u8]) -> Option<&[u8]> {
    let at = message.windows(3).position(|window| window == b"Buf")? + 3;
    let head = match message.get(at)? {
        0xa0..=0xbf => 1,
        0xda => 3,
        _ => 5,
    };
    message.get(at + head..)
}

/// Builds the seeds from all golden vectors.
fn seeds() -> Result<Seeds> {
    let mut seeds = Seeds::default();
    for file in files(&root("tests/data/wire"))? {
        if file.extension().is_none_or(|extension| extension != "json") {
            continue;
        }
        let vector: Value = serde_json::from_slice(&fs::read(&file)?)?;
        let text = |pointer: &str| vector.pointer(pointer).and_then(Value::as_str).unwrap_or_default();
        let name = text("/name");
        let bytes = hex::decode(text("/hex"))?;
        let key = hex::decode(text("/config/key_hex"))?;
        let keys = if key.is_empty() { Vec::new() } else { vec![Key::new(&key)?] };
        let choice = u8::from(!text("/config/label").is_empty()) | if keys.is_empty() { 0 } else { 4 };
        let options = PacketOptions {
            label: Label::new(text("/config/label"))?,
            keyring: Keyring::new(keys)?,
            ..PacketOptions::default()
        };
        let transport = text("/transport");
        if matches!(transport, "dskit-packet" | "dskit-stream") {
            seeds.add("grafana_frame", name, [&[3], &bytes[..]].concat());
        }
        match transport {
            "udp" => seeds.packet(name, &bytes, choice, &options),
            "dskit-packet" => {
                let packet = bytes.get(2 + usize::from(bytes[1])..bytes.len() - 16).context("no packet")?;
                seeds.packet(name, packet, choice, &options);
            }
            "tcp" => seeds.stream(name, &bytes, choice, StreamSide::Accepted, &options),
            "dskit-stream" => seeds.stream(name, &bytes[1..], choice, StreamSide::Accepted, &options),
            _ => seeds.stream(name, &bytes, choice, StreamSide::Dialed, &options),
        }
    }
    let beat = |date| Beat { digest: 0x9e37_79b9_7f4a_7c15, timestamp: date };
    for (name, said) in [
        ("beats", CompactMessage::Beats(vec![beat(1_800_000_000), beat(1_799_999_990)])),
        ("beats-none", CompactMessage::Beats(Vec::new())),
        ("ask", CompactMessage::Request(vec![1, 2, 3])),
        ("answer", CompactMessage::Entries { is_response: true, pairs: Bytes::from_static(b"\0\0\0\x06\x0a\x04ring") }),
        ("tell", CompactMessage::Entries { is_response: false, pairs: Bytes::from_static(b"\0\0\0\x06\x0a\x04ring") }),
        ("compare", CompactMessage::Compare { sum: 7, stale: vec![beat(1_800_000_000)] }),
        ("sketch", CompactMessage::Sketch(vec![Symbol { sum: 7, check: 7, count: -1 }; 64])),
        ("larger", CompactMessage::RequestSketch(256)),
        ("keep", CompactMessage::Store { id: 1, pairs: Bytes::from_static(b"\0\0\0\x06\x0a\x04ring") }),
        ("kept", CompactMessage::Stored { id: 1, unix_millis: 1_800_000_000_000 }),
        ("announce", CompactMessage::Announce(vec![Announcement { id: 1, size: 800 }])),
        ("announce-large", CompactMessage::Announce(vec![Announcement { id: 1, size: 100_000 }])),
        ("fetch", CompactMessage::Fetch(vec![update_id(targets::OFFERED_UPDATE), 2])),
        ("updates", CompactMessage::Updates(vec![Bytes::from_static(b"\x0a\x04ring")])),
    ] {
        seeds.add("compact", name, Compact { from: "n1".into(), body: said }.encode());
    }
    let request = |verb| {
        Frame::Request(Request { id: 1, verb, shard: 2, timeout_ms: 3, name: b"add", payload: b"\x82\x61a\x01" })
    };
    let requests = [Verb::ASK, Verb::TELL, Verb::OPEN_STATE, Verb::CONFIRM_STATE, Verb::PING].map(request);
    let others = [
        Frame::Hello(1, b"label"),
        Frame::Reply(0, b""),
        Frame::Reply(1, b"\x01"),
        Frame::Failure(1, MessageErrorKind::Full, b"full"),
        Frame::Close,
    ];
    let mut stream = Vec::new();
    for (index, frame) in requests.iter().chain(&others).enumerate() {
        frame.encode(&mut stream);
        seeds.add("message_frame", &index.to_string(), stream.clone());
    }
    for line in fs::read_to_string(root("core/src/rows/tests/formats.txt"))?.lines() {
        let (name, bytes) = line.split_once(' ').context("a line lacks its name")?;
        seeds.add("rows_message", name, hex::decode(bytes)?);
    }
    Ok(seeds)
}

fn root(path: &str) -> PathBuf {
    annulus_testkit::root().join(path)
}

/// Lists the files in a directory. A missing directory counts as empty.
fn files(folder: &Path) -> Result<Vec<PathBuf>> {
    if !folder.exists() {
        return Ok(Vec::new());
    }
    let mut files = fs::read_dir(folder)?.map(|file| Ok(file?.path())).collect::<Result<Vec<_>>>()?;
    files.sort();
    Ok(files)
}

#[test]
fn every_fuzz_target_passes_on_its_seed_corpus() -> Result<()> {
    let seeds = seeds()?;
    for (name, target) in TARGETS {
        let seeds = seeds.0.get(name).with_context(|| format!("no seeds for {name}"))?;
        ensure!(seeds.len() >= 10, "{name} has only {} seeds", seeds.len());
        for (seed, bytes) in seeds {
            println!("{name}/{seed}");
            target(bytes);
            if std::env::var_os("ANNULUS_WRITE_CORPUS").is_some() {
                let folder = root("fuzz/corpus").join(name);
                fs::create_dir_all(&folder)?;
                fs::write(folder.join(seed), bytes)?;
            }
        }
    }
    Ok(())
}

#[test]
fn fuzz_regression_inputs_pass() -> Result<()> {
    for (name, target) in TARGETS {
        for file in files(&root("fuzz/regressions").join(name))? {
            println!("{}", file.display());
            target(&fs::read(file)?);
        }
    }
    Ok(())
}
