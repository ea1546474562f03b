//! Encoding and decoding of memberlist's wire format.
//!
//! [`decode_packet`] decodes a packet into [`message::Message`]s, and a [`StreamDecoder`] decodes a stream into a
//! [`message::StreamMessage`]. [`encode_message`] and [`encode_packets`] encode packets, and [`encode_request`] and
//! [`encode_reply`] encode streams. Their output matches that of the current Go memberlist. No other module depends on
//! the details of the format. `wire/README.md` lists the messages that Annulus handles differently, with the reasons.
//!
//! Network input is untrusted. Every decoder has explicit limits, shares one budget across all layers, and allocates
//! only in proportion to the bytes received. Invalid input returns a [`WireError`] and never causes a panic.
//!
//! # Sources
//!
//! Each file cites its sources: programs by version, file and function, and RFCs by number. Limits that are newer than
//! memberlist v0.6.0 are cited by commit, `1b4c746`.
//!
//! # Layout
//!
//! * [`message`]: the messages, as plain data.
//! * [`packet`]: packets and their layers.
//! * [`stream`]: incremental decoding of streams, and their encoding.
//! * [`layers`]: process tag, label, encryption, checksum, compression and compound messages.
//! * [`keyring`]: encryption keys.
//! * [`grafana`]: the framing of dskit's TCP transport.
//! * [`inspect`], `decode_trace`: human-readable descriptions of packets and streams.
//! * `body`: the msgpack body of each message.
//! * `msgpack`: reading, delimiting and writing msgpack values.
//! * [`compact`]: Annulus-only messages.
//! * `budget`, [`error`]: decoding limits and errors.

pub mod compact;
pub mod error;
pub mod grafana;
pub mod inspect;
pub mod keyring;
pub mod layers;
pub mod message;
pub mod packet;
pub mod stream;

mod body;
mod budget;
mod decode_trace;
mod kind;
mod msgpack;

pub use body::MAX_META;
pub use decode_trace::Stage;
pub use error::WireError;
pub use keyring::{Key, KeyError, Keyring, MAX_KEYS};
pub use layers::compound::{COMPOUND_HEADER, COMPOUND_MAX_PART, COMPOUND_MAX_PARTS, COMPOUND_PART};
pub use layers::compress::Compression;
pub use layers::crc::CRC_HEADER;
pub use layers::crypt::EncryptionVersion;
pub use layers::label::{Label, MAX_LABEL};
pub use layers::tag::{ProcessTag, TAG_HEADER, tagged_packet, tagged_request};
pub(crate) use message::node_checksum;
pub use message::{
    Ack, Alive, Dead, IndirectPing, MemberState, Message, Nack, NodeName, Ping, PushNode, PushPull, Source,
    StreamMessage, Suspect, VSN, Vsn, WireIp,
};
pub use packet::{Packet, PacketOptions, decode_packet, encode_message, encode_packets, packet_overhead};
pub use stream::encode::{encode_reply, encode_request};
pub use stream::{StreamDecoder, StreamSide};

#[cfg(test)]
mod tests;
