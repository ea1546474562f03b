//! Gossip encryption keys.
//!
//! A key is 16, 24 or 32 bytes long, for AES-128, AES-192 or AES-256. A [`Keyring`] holds several keys so that a
//! cluster can rotate its key without interrupting gossip:
//!
//! 1. Add the new key on every member, after the old one.
//! 2. Make the new key the primary on every member.
//! 3. Remove the old key.
//!
//! Sources: memberlist v0.6.0, keyring.go, `AddKey`, `UseKey` and `RemoveKey`.

use std::fmt;
use std::sync::Arc;

use aes_gcm::aead::consts::U12;
use aes_gcm::aead::inout::InOutBuf;
use aes_gcm::aes::{Aes128, Aes192, Aes256};
use aes_gcm::{AeadInOut, AesGcm, KeyInit};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use sha2::{Digest, Sha256};

/// The longest key, in bytes.
const MAX_KEY: usize = 32;
/// Nonce length, in bytes.
pub(super) const NONCE: usize = 12;
/// Authentication tag length, in bytes.
pub(super) const TAG: usize = 16;

/// Separates the secret of the message ports from the key's id. It is part of their wire format.
const MESSAGE_CONTEXT: &[u8] = b"annulus message port";

/// The salt of a key's fingerprint. It is part of the stored format.
const FINGERPRINT_SALT: &[u8] = b"annulus disk";

/// Maximum number of keys in a [`Keyring`]. An undecryptable packet is tried with every key, so this limits the work
/// that an attacker can cause. A rotation needs two keys.
pub const MAX_KEYS: usize = 8;

/// Why a key or a keyring change was rejected. The error never reveals key material.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum KeyError {
    /// The key is not 16, 24 or 32 bytes long. Holds the actual length.
    #[error("a key must be 16, 24 or 32 bytes long, but this one has {0}")]
    Length(usize),
    /// The text is not standard base64 with padding.
    #[error("not base64")]
    NotBase64,
    /// The keyring already holds the maximum of 8 keys.
    #[error("the keyring already holds the maximum of {MAX_KEYS} keys; remove one first")]
    Full,
    /// The key is not in the keyring.
    #[error("no such key is installed")]
    Unknown,
    /// The primary key, which encrypts outgoing messages, cannot be removed. Make another key the primary first.
    #[error("the primary key cannot be removed; make another key the primary first")]
    Primary,
}

/// An AES-GCM key for gossip encryption. Cheap to clone.
///
/// It stores a digest for comparing keys, and derived keys that are overwritten when the last clone is dropped.
/// The original bytes are not kept. `Debug` shows only the key size.
#[derive(Clone)]
pub struct Key(Arc<Inner>);

struct Inner {
    cipher: Cipher,
    digest: [u8; 32],
    fingerprint: u64,
    message_secret: [u8; 32],
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.message_secret.fill(0);
        // Keeps the compiler from optimizing away the zeroing.
        std::hint::black_box(&self.message_secret);
    }
}

// The variants differ in size. That is acceptable, because keys are few and each lives behind an `Arc`.
#[allow(clippy::large_enum_variant)]
enum Cipher {
    Aes128(AesGcm<Aes128, U12>),
    Aes192(AesGcm<Aes192, U12>),
    Aes256(AesGcm<Aes256, U12>),
}

impl Key {
    /// Creates a key from raw bytes.
    ///
    /// # Errors
    ///
    /// Returns [`KeyError::Length`] unless `bytes` is 16, 24 or 32 bytes long.
    pub fn new(bytes: &[u8]) -> Result<Self, KeyError> {
        let wrong = |_| KeyError::Length(bytes.len());
        let cipher = match bytes.len() {
            16 => Cipher::Aes128(AesGcm::new_from_slice(bytes).map_err(wrong)?),
            24 => Cipher::Aes192(AesGcm::new_from_slice(bytes).map_err(wrong)?),
            32 => Cipher::Aes256(AesGcm::new_from_slice(bytes).map_err(wrong)?),
            len => return Err(KeyError::Length(len)),
        };
        let message_secret = Sha256::new().chain_update(MESSAGE_CONTEXT).chain_update(bytes).finalize().into();
        let salted: [u8; 32] = Sha256::new().chain_update(FINGERPRINT_SALT).chain_update(bytes).finalize().into();
        let fingerprint = u64::from_be_bytes(std::array::from_fn(|at| salted[at]));
        Ok(Self(Arc::new(Inner { cipher, digest: Sha256::digest(bytes).into(), fingerprint, message_secret })))
    }

    /// Parses a key in standard base64 with padding, as printed by `serf keygen` and `consul keygen`.
    ///
    /// # Errors
    ///
    /// Returns [`KeyError::NotBase64`] or [`KeyError::Length`].
    pub fn from_base64(text: &str) -> Result<Self, KeyError> {
        let text = text.trim();
        // The base64 decoder needs space for whole groups of three bytes.
        let mut bytes = [0; MAX_KEY + 3];
        let longest = base64::encoded_len(MAX_KEY, true).unwrap_or(usize::MAX);
        if text.len() > longest {
            return Err(match STANDARD.decode(text) {
                Ok(bytes) => KeyError::Length(bytes.len()),
                Err(_) => KeyError::NotBase64,
            });
        }
        let len = STANDARD.decode_slice(text, &mut bytes).map_err(|_| KeyError::NotBase64)?;
        let key = Self::new(bytes.get(..len).unwrap_or_default());
        bytes.fill(0);
        // Keeps the compiler from optimizing away the zeroing.
        std::hint::black_box(&bytes);
        key
    }

    /// Returns an identifier that is safe to display: the first four bytes of the key's SHA-256, in hexadecimal. It is
    /// the same on every node, and long enough to distinguish the keys of a keyring.
    #[must_use]
    pub fn id(&self) -> String {
        self.0.digest.iter().take(4).map(|byte| format!("{byte:02x}")).collect()
    }

    /// Returns the key size in bits: 128, 192 or 256.
    #[must_use]
    pub fn bits(&self) -> usize {
        match self.0.cipher {
            Cipher::Aes128(_) => 128,
            Cipher::Aes192(_) => 192,
            Cipher::Aes256(_) => 256,
        }
    }

    /// Returns the salted hash by which a disk remembers the key.
    #[doc(hidden)]
    #[must_use]
    pub fn fingerprint(&self) -> u64 {
        self.0.fingerprint
    }

    /// Returns the pre-shared key of the message ports, which is derived from this key.
    #[doc(hidden)]
    #[must_use]
    pub fn message_secret(&self) -> &[u8; 32] {
        &self.0.message_secret
    }

    /// Encrypts in place and returns the tag. Returns `None` if `text` exceeds AES-GCM's limit of 64 GiB.
    pub(super) fn encrypt(&self, nonce: &[u8; NONCE], aad: &[u8], text: &mut [u8]) -> Option<[u8; TAG]> {
        let nonce = nonce.into();
        let text = InOutBuf::from(text);
        let tag = match &self.0.cipher {
            Cipher::Aes128(cipher) => cipher.encrypt_inout_detached(nonce, aad, text),
            Cipher::Aes192(cipher) => cipher.encrypt_inout_detached(nonce, aad, text),
            Cipher::Aes256(cipher) => cipher.encrypt_inout_detached(nonce, aad, text),
        };
        tag.ok().map(Into::into)
    }

    /// Verifies the tag in constant time and, only if it is valid, decrypts in place and returns `true`.
    pub(super) fn decrypt(&self, nonce: &[u8; NONCE], aad: &[u8], text: &mut [u8], tag: &[u8; TAG]) -> bool {
        let nonce = nonce.into();
        let text = InOutBuf::from(text);
        let tag = tag.into();
        match &self.0.cipher {
            Cipher::Aes128(cipher) => cipher.decrypt_inout_detached(nonce, aad, text, tag),
            Cipher::Aes192(cipher) => cipher.decrypt_inout_detached(nonce, aad, text, tag),
            Cipher::Aes256(cipher) => cipher.decrypt_inout_detached(nonce, aad, text, tag),
        }
        .is_ok()
    }
}

impl PartialEq for Key {
    fn eq(&self, other: &Self) -> bool {
        self.0.digest == other.0.digest
    }
}

impl Eq for Key {}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self.0.cipher {
            Cipher::Aes128(_) => "Key(AES-128)",
            Cipher::Aes192(_) => "Key(AES-192)",
            Cipher::Aes256(_) => "Key(AES-256)",
        })
    }
}

/// The ordered keys of a node. The first (primary) key encrypts, and all keys decrypt. Cheap to clone.
///
/// The default keyring is empty, which disables encryption. Changes follow the same rules as in memberlist.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Keyring(Arc<Vec<Key>>);

impl Keyring {
    /// Creates a keyring. The first key becomes the primary, and duplicates are ignored.
    ///
    /// # Errors
    ///
    /// Returns [`KeyError::Full`] if there are more than [`MAX_KEYS`] distinct keys.
    pub fn new(keys: impl IntoIterator<Item = Key>) -> Result<Self, KeyError> {
        let mut ring = Self::default();
        for key in keys {
            ring.add(key)?;
        }
        Ok(ring)
    }

    /// Returns `true` if there are no keys, which disables encryption.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the number of keys.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns the key that encrypts outgoing messages.
    #[must_use]
    pub fn primary(&self) -> Option<&Key> {
        self.0.first()
    }

    /// Iterates over the keys in the order in which they are tried, primary first.
    pub fn iter(&self) -> impl Iterator<Item = &Key> {
        self.0.iter()
    }

    /// Returns the key with this [`id`](Key::id).
    ///
    /// # Errors
    ///
    /// Returns [`KeyError::Unknown`] unless exactly one key has the ID.
    pub fn find(&self, id: &str) -> Result<&Key, KeyError> {
        let mut found = self.0.iter().filter(|key| key.id() == id);
        found.next().filter(|_| found.next().is_none()).ok_or(KeyError::Unknown)
    }

    /// Appends a key, unless it is already installed. In an empty keyring it becomes the primary.
    ///
    /// # Errors
    ///
    /// Returns [`KeyError::Full`] if the keyring already holds [`MAX_KEYS`] keys.
    pub fn add(&mut self, key: Key) -> Result<(), KeyError> {
        if self.0.contains(&key) {
            return Ok(());
        }
        if self.0.len() >= MAX_KEYS {
            return Err(KeyError::Full);
        }
        Arc::make_mut(&mut self.0).push(key);
        Ok(())
    }

    /// Makes an installed key the primary.
    ///
    /// # Errors
    ///
    /// Returns [`KeyError::Unknown`] if the key is not installed.
    pub fn use_key(&mut self, key: &Key) -> Result<(), KeyError> {
        let place = self.0.iter().position(|installed| installed == key).ok_or(KeyError::Unknown)?;
        if let Some(until_key) = Arc::make_mut(&mut self.0).get_mut(..=place) {
            until_key.rotate_right(1);
        }
        Ok(())
    }

    /// Removes a key. Does nothing when it is not installed.
    ///
    /// # Errors
    ///
    /// Returns [`KeyError::Primary`] for the primary key.
    pub fn remove(&mut self, key: &Key) -> Result<(), KeyError> {
        if self.primary() == Some(key) {
            return Err(KeyError::Primary);
        }
        if self.0.contains(key) {
            Arc::make_mut(&mut self.0).retain(|installed| installed != key);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn key(fill: u8) -> Key {
        Key::new(&[fill; 16]).unwrap()
    }

    #[test]
    fn a_key_has_16_24_or_32_bytes() {
        for len in 0..=64 {
            let made = Key::new(&vec![7; len]);
            let text = Key::from_base64(&STANDARD.encode(vec![7; len]));
            assert_eq!(made, text, "{len}");
            match len {
                16 | 24 | 32 => assert!(made.is_ok(), "{len}"),
                _ => assert_eq!(made, Err(KeyError::Length(len))),
            }
        }
    }

    #[test]
    fn a_key_is_written_in_padded_base64() {
        let text = "MDEyMzQ1Njc4OWFiY2RlZg==";
        assert_eq!(Key::from_base64(text), Key::new(b"0123456789abcdef"));
        assert_eq!(Key::from_base64(&format!(" {text}\n")), Key::new(b"0123456789abcdef"));
        for wrong in ["MDEyMzQ1Njc4OWFiY2RlZg", "hunter2", "MDEy*zQ1Njc4OWFiY2RlZg==", &"!".repeat(100)] {
            assert_eq!(Key::from_base64(wrong), Err(KeyError::NotBase64), "{wrong}");
        }
        assert_eq!(Key::from_base64(""), Err(KeyError::Length(0)));
    }

    #[test]
    fn a_key_never_shows_its_bytes() {
        let ring = Keyring::new([key(0x41), Key::new(&[0x42; 32]).unwrap()]).unwrap();
        assert_eq!(format!("{ring:?}"), "Keyring([Key(AES-128), Key(AES-256)])");
    }

    #[test]
    fn the_first_key_encrypts_and_can_be_changed_but_not_removed() {
        let a = key(1);
        let b = key(2);
        let c = key(3);
        let order = |ring: &Keyring| ring.iter().cloned().collect::<Vec<_>>();
        let mut ring = Keyring::default();
        assert!(ring.is_empty() && ring.primary().is_none());
        for key in [&a, &b, &c, &b] {
            ring.add(key.clone()).unwrap();
        }
        assert_eq!(order(&ring), [a.clone(), b.clone(), c.clone()]);
        let before = ring.clone();
        ring.use_key(&c).unwrap();
        assert_eq!(order(&ring), [c.clone(), a.clone(), b.clone()]);
        assert_eq!(order(&before), [a.clone(), b.clone(), c.clone()], "a clone is independent");
        assert_eq!(ring.remove(&c), Err(KeyError::Primary));
        ring.remove(&a).unwrap();
        ring.remove(&a).unwrap();
        assert_eq!(ring.use_key(&a), Err(KeyError::Unknown));
        assert_eq!(order(&ring), [c, b]);
    }

    #[test]
    fn key_is_found_by_its_sha256_prefix_id() {
        let ring = Keyring::new([key(1), Key::new(&[1; 32]).unwrap()]).unwrap();
        // The id is the first four bytes of the key's SHA-256. This key is the byte 0x01, repeated 16 times.
        assert_eq!(key(1).id(), "cc8cd41c");
        assert_eq!(ring.find(&key(1).id()), Ok(&key(1)));
        assert_eq!(ring.find(&key(2).id()), Err(KeyError::Unknown));
        assert_eq!(ring.iter().map(Key::bits).collect::<Vec<_>>(), [128, 256]);
    }

    #[test]
    fn a_keyring_holds_eight_keys() {
        let keys = || (0..9).map(key);
        assert_eq!(Keyring::new(keys().take(8)).unwrap().len(), 8);
        assert_eq!(Keyring::new(keys()), Err(KeyError::Full));
        assert_eq!(Keyring::new(keys().take(8).chain([key(3)])).unwrap().len(), 8, "a duplicate key uses no slot");
    }
}
