//! Authenticates and encrypts a connection with a gossip key, through the Noise protocol. This is a wire format.
//!
//! The greeting and its reply carry the two messages of the handshake. Afterwards each side sends records: a length as
//! a big-endian `u16`, and a Noise transport message with the next bytes of the stream of frames. Nothing here does I/O.

use std::io;

use annulus_core::sharding::frame::{Frame, MAX_HEADER};
use annulus_core::wire::{Key, Keyring};
use snow::{Builder, HandshakeState, TransportState};

/// Both sides prove the shared key, and derive the connection's own keys from ephemeral ones.
const PROTOCOL: &str = "Noise_NNpsk0_25519_AESGCM_SHA256";

/// The most plaintext in a record that this node writes. The peer can use none of it until all of it has arrived.
const RECORD_BYTES: usize = 16 << 10;

const TAG_BYTES: usize = 16;

/// The fields of a greeting. The handshake fails if they were changed on the way.
#[derive(Clone, Copy)]
pub(super) struct Greeting<'a> {
    pub(super) wanted: u64,
    pub(super) label: &'a [u8],
}

impl Greeting<'_> {
    fn begin(self, key: &Key, is_client: bool) -> Result<HandshakeState, snow::Error> {
        let mut prologue = Vec::new();
        Frame::Hello(self.wanted, self.label).encode(&mut prologue);
        let builder = Builder::new(PROTOCOL.parse()?).prologue(&prologue)?.psk(0, key.message_secret())?;
        if is_client { builder.build_initiator() } else { builder.build_responder() }
    }
}

/// The client's side of a handshake.
pub(super) struct Offer {
    state: HandshakeState,
    key: Key,
    /// The message for the greeting.
    pub(super) message: Vec<u8>,
}

impl Offer {
    pub(super) fn new(key: &Key, greeting: Greeting<'_>) -> Result<Self, snow::Error> {
        let mut state = greeting.begin(key, true)?;
        let message = write_handshake(&mut state)?;
        Ok(Self { state, key: key.clone(), message })
    }

    /// Fails unless the server's message proves the key.
    pub(super) fn finish(mut self, message: &[u8]) -> Result<Cipher, snow::Error> {
        self.state.read_message(message, &mut [0; MAX_HEADER])?;
        Cipher::new(self.state, self.key)
    }
}

/// The server's side of a handshake.
pub(super) struct Acceptance {
    pub(super) cipher: Cipher,
    /// The message for the reply.
    pub(super) message: Vec<u8>,
}

impl Acceptance {
    /// Returns `None` unless the client's message proves one of the keys.
    pub(super) fn new(keyring: &Keyring, greeting: Greeting<'_>, offer: &[u8]) -> Option<Self> {
        keyring.iter().find_map(|key| Self::with_key(key, greeting, offer).ok())
    }

    fn with_key(key: &Key, greeting: Greeting<'_>, offer: &[u8]) -> Result<Self, snow::Error> {
        let mut state = greeting.begin(key, false)?;
        state.read_message(offer, &mut [0; MAX_HEADER])?;
        let message = write_handshake(&mut state)?;
        Ok(Self { cipher: Cipher::new(state, key.clone())?, message })
    }
}

fn write_handshake(state: &mut HandshakeState) -> Result<Vec<u8>, snow::Error> {
    let mut message = vec![0; MAX_HEADER];
    let length = state.write_message(&[], &mut message)?;
    message.truncate(length);
    Ok(message)
}

/// Converts between the frames and the records of one connection.
pub(super) struct Cipher {
    state: TransportState,
    /// The gossip key that both sides have proven.
    pub(super) key: Key,
}

impl Cipher {
    fn new(handshake: HandshakeState, key: Key) -> Result<Self, snow::Error> {
        Ok(Self { state: handshake.into_transport_mode()?, key })
    }

    /// Appends `plaintext` to `records`, in as few records as possible.
    pub(super) fn encrypt(&mut self, plaintext: &[u8], records: &mut Vec<u8>) -> io::Result<()> {
        for chunk in plaintext.chunks(RECORD_BYTES) {
            let length = chunk.len() + TAG_BYTES;
            records.extend_from_slice(&(length as u16).to_be_bytes());
            let start = records.len();
            records.resize(start + length, 0);
            self.state.write_message(chunk, &mut records[start..]).map_err(io::Error::other)?;
        }
        Ok(())
    }

    /// Removes the complete records from `records`, and appends their content to `plaintext`. After an error, the
    /// connection cannot continue.
    pub(super) fn decrypt(&mut self, records: &mut Vec<u8>, plaintext: &mut Vec<u8>) -> io::Result<()> {
        let mut rest = records.as_slice();
        while let Some((length, after_length)) = rest.split_first_chunk::<2>()
            && let Some((record, after_record)) = after_length.split_at_checked(u16::from_be_bytes(*length).into())
        {
            let start = plaintext.len();
            plaintext.resize(start + record.len().saturating_sub(TAG_BYTES), 0);
            if self.state.read_message(record, &mut plaintext[start..]).is_err() {
                plaintext.truncate(start);
                return Err(io::Error::other("received a record that the peer did not encrypt"));
            }
            rest = after_record;
        }
        let consumed = records.len() - rest.len();
        records.drain(..consumed);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    const GREETING: Greeting<'static> = Greeting { wanted: 7, label: b"prod" };

    fn key(fill: u8) -> Key {
        Key::new(&[fill; 16]).unwrap()
    }

    fn keyring() -> Keyring {
        Keyring::new([key(1), key(2)]).unwrap()
    }

    /// Returns the ciphers of a client and its server.
    fn connect() -> (Cipher, Cipher) {
        let offer = Offer::new(&key(2), GREETING).unwrap();
        let acceptance = Acceptance::new(&keyring(), GREETING, &offer.message).unwrap();
        (offer.finish(&acceptance.message).unwrap(), acceptance.cipher)
    }

    #[test]
    fn records_survive_any_split_and_hide_their_content() {
        let sent = b"customer".repeat(5000);
        for step in [1, 7, RECORD_BYTES, usize::MAX] {
            let (mut client, mut server) = connect();
            assert_eq!(server.key, key(2));
            let mut stream = Vec::new();
            client.encrypt(&sent, &mut stream).unwrap();
            assert_eq!(stream.len(), sent.len() + 3 * (2 + TAG_BYTES));
            assert!(!stream.windows(8).any(|window| window == b"customer"));

            let mut records = Vec::new();
            let mut received = Vec::new();
            for piece in stream.chunks(step) {
                records.extend_from_slice(piece);
                server.decrypt(&mut records, &mut received).unwrap();
            }
            assert!(received == sent && records.is_empty(), "{step}");
        }
    }

    #[test]
    fn a_damaged_short_or_repeated_record_is_an_error() {
        let damages: [fn(&mut Vec<u8>); 3] =
            [|record| record[5] ^= 1, |record| record[1] = 3, |record| record.extend_from_within(..)];
        for (damage, expected) in damages.into_iter().zip(["", "", "frames"]) {
            let (mut client, mut server) = connect();
            let mut records = Vec::new();
            client.encrypt(b"frames", &mut records).unwrap();
            damage(&mut records);
            let mut received = Vec::new();
            server.decrypt(&mut records, &mut received).unwrap_err();
            assert_eq!(received, expected.as_bytes());
        }
    }

    #[test]
    fn a_handshake_needs_the_key_the_same_greeting_and_whole_messages() {
        let offer = |fill| Offer::new(&key(fill), GREETING).unwrap();
        assert!(Acceptance::new(&keyring(), GREETING, &offer(3).message).is_none());
        let message = offer(1).message;
        for changed in [Greeting { wanted: 8, ..GREETING }, Greeting { label: b"", ..GREETING }] {
            assert!(Acceptance::new(&keyring(), changed, &message).is_none());
        }
        let reply = Acceptance::new(&keyring(), GREETING, &message).unwrap().message;
        assert!(offer(1).finish(&reply).is_err(), "the reply belongs to another connection");
        for end in 0..message.len() {
            assert!(Acceptance::new(&keyring(), GREETING, &message[..end]).is_none());
            assert!(offer(1).finish(&reply[..end]).is_err());
        }
    }
}
