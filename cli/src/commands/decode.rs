//! `annulus decode`: decodes captured gossip traffic with the same decoders that a node uses.

mod announcements;
mod hex;

use std::path::PathBuf;
use std::process::ExitCode;

use annulus_core::kv::pair::{KeyValuePair, read_state};
use annulus_core::text;
use annulus_core::wire::inspect::{self, Inspected, Inspection};
use annulus_core::wire::{Key, Keyring, Label, Message, PacketOptions, StreamMessage, StreamSide};
use anyhow::Context;
use bytes::Bytes;
use clap::{Args, ValueEnum};
use serde_json::{Value, json};

use crate::input;
use crate::output::log::print_stderr;
use crate::output::{Format, escape, pretty};

/// Maximum input size in bytes: enough for the longest stream as hex with spaces.
const MAX_INPUT: u64 = 256 << 20;
/// Maximum number of key-value pairs listed.
const MAX_PAIRS: usize = 1_000;

#[derive(Debug, Args)]
#[command(after_help = "Example:\n  annulus decode --transport grafana --label prod packet.hex")]
pub(crate) struct Decode {
    /// Require this cluster label. By default any label is accepted and shown.
    #[arg(long, value_name = "LABEL")]
    label: Option<String>,

    /// Decryption key in base64. May be repeated.
    #[arg(long, value_name = "BASE64")]
    key: Vec<String>,

    /// The transport that carried the bytes. Grafana's transport adds its own framing to packets and streams.
    #[arg(long, value_enum, default_value_t, value_name = "TRANSPORT")]
    transport: Transport,

    /// Decode the input as one direction of a stream instead of a packet. Implied by `--transport tcp`. With
    /// `--transport grafana`, the first byte decides.
    #[arg(long)]
    stream: bool,

    /// Decode the input as the reply on a stream. A reply has no label header and is encrypted with the requester's
    /// label.
    #[arg(long)]
    reply: bool,

    /// Treat the input as raw bytes instead of hex. Input that is not text is always treated as raw.
    #[arg(long)]
    raw: bool,

    /// File with the bytes in hex, or with a hex dump that has offsets. Spaces, line breaks, commas and 0x prefixes are
    /// ignored. Default: standard input.
    #[arg(value_name = "FILE")]
    file: Option<PathBuf>,
}

/// The transport that carried the input.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
enum Transport {
    /// One packet per datagram.
    #[default]
    Udp,
    /// Streams.
    Tcp,
    /// dskit's TCP transport: one packet or one stream per connection.
    Grafana,
}

impl Decode {
    pub(crate) fn run(self, output: Format) -> anyhow::Result<ExitCode> {
        let Capture { bytes, is_assumed_raw } = self.read()?;
        let options = self.options()?;
        let is_stream = self.stream || self.transport == Transport::Tcp;
        let seen = match self.transport {
            _ if self.reply => inspect::stream(&bytes, &options, StreamSide::Dialed),
            Transport::Grafana => inspect::grafana(&bytes, &options),
            Transport::Udp | Transport::Tcp if is_stream => inspect::stream(&bytes, &options, StreamSide::Accepted),
            Transport::Udp | Transport::Tcp => inspect::packet(&bytes, &options),
        };
        let answer = json(&seen);
        output.print(&answer, || pretty(&answer))?;
        let Some(stop) = seen.error else { return Ok(ExitCode::SUCCESS) };
        print_stderr(&format!("annulus: {}, byte {}: {}", stop.stage.name(), stop.offset, escape(&stop.reason)));
        // Hex in an unsupported encoding must not be mistaken for a damaged packet.
        if is_assumed_raw {
            print_stderr("annulus: the input was read as raw bytes. Hex cannot be UTF-16 without a byte order mark");
        }
        Ok(ExitCode::FAILURE)
    }

    fn options(&self) -> anyhow::Result<PacketOptions> {
        let key = |(index, text): (usize, &String)| {
            Key::from_base64(text).with_context(|| format!("--key number {}", index + 1))
        };
        let keys = self.key.iter().enumerate().map(key).collect::<anyhow::Result<Vec<_>>>()?;
        Ok(PacketOptions {
            label: Label::new(self.label.as_deref().unwrap_or_default()).context("--label")?,
            verify_label: self.label.is_some(),
            keyring: Keyring::new(keys).context("--key")?,
            ..PacketOptions::default()
        })
    }

    fn read(&self) -> anyhow::Result<Capture> {
        let input = input::bytes(self.file.as_deref(), MAX_INPUT)?;
        let name =
            self.file.as_ref().map_or_else(|| "standard input".to_owned(), |path| escape(&path.display().to_string()));
        let is_binary = |symbol: char| symbol.is_control() && !symbol.is_whitespace();
        let text = (!self.raw).then(|| text::decode(&input).ok()).flatten();
        if let Some(text) = text.filter(|text| !text.contains(is_binary)) {
            let bytes = hex::parse(&text).with_context(|| format!("{name} is not hex; use --raw for raw bytes"))?;
            return Ok(Capture { bytes: bytes.into(), is_assumed_raw: false });
        }
        Ok(Capture { bytes: input.into(), is_assumed_raw: !self.raw })
    }
}

/// The bytes to decode.
struct Capture {
    bytes: Bytes,
    /// Whether the input was read as raw bytes without `--raw`.
    is_assumed_raw: bool,
}

/// Returns the inspection as JSON. Adds a field `kv` to each message that carries store data, and `announcements` to
/// each that announces, requests or delivers updates.
fn json(seen: &Inspection) -> Value {
    let mut answer = seen.to_json();
    let shown = answer.get_mut("messages").and_then(Value::as_array_mut).into_iter().flatten();
    for (shown, message) in shown.zip(&seen.messages) {
        let Value::Object(shown) = shown else { continue };
        shown.extend(pairs(message).map(|pairs| ("kv".to_owned(), pairs)));
        shown.extend(announcements::json(message).map(|message| ("announcements".to_owned(), message)));
    }
    answer
}

/// Returns the key-value pairs in a message, if it has any.
fn pairs(message: &Inspected) -> Option<Value> {
    match message {
        Inspected::Packet(Message::User(payload)) | Inspected::Stream(StreamMessage::User(payload)) => update(payload),
        Inspected::Stream(StreamMessage::PushPull(push_pull)) if !push_pull.user_state.is_empty() => {
            let pairs: Result<Vec<_>, _> = read_state(push_pull.user_state.clone(), MAX_PAIRS).collect();
            pairs.map(|pairs| pairs.iter().map(pair).collect()).ok()
        }
        _ => None,
    }
}

/// Returns the key-value pair of a user message, if it is one.
fn update(payload: &Bytes) -> Option<Value> {
    let found = KeyValuePair::from_bytes(payload.clone()).ok().filter(|found| !found.codec.is_empty());
    found.as_ref().map(pair)
}

fn pair(pair: &KeyValuePair) -> Value {
    json!({
        "key": pair.key, "codec": pair.codec, "value_bytes": pair.value.len(), "deleted": pair.deleted,
        "update_time_millis": pair.update_time_millis,
    })
}
