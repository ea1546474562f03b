//! The encryption layer: AES-GCM over everything inside the label.
//!
//! `version ‖ nonce (12) ‖ ciphertext ‖ tag (16)`. Version 0, sent by members with protocol version 1, first pads the
//! plaintext to whole blocks (PKCS#7). Version 1 does not pad. A packet consists of this blob with no type byte, while
//! a stream wraps it in a frame (see [`stream`](crate::wire::stream)). The label and the frame header are authenticated, so a
//! message cannot be replayed in another cluster or over another transport.
//!
//! Sources: memberlist v0.6.0, security.go, `encryptPayload` and `decryptPayload`; the padding is that of RFC 5652
//! §6.3.
//!
//! # Nonces
//!
//! Reusing a nonce with the same key exposes both messages and allows forgery. All members share one key without
//! coordinating, so nonces are random. The caller supplies the generator, because this module has no source of
//! randomness. The [`CryptoRng`] bound excludes fast generators such as `SmallRng`, whose state is small enough to
//! repeat and can be recovered from its output.
//!
//! The caller must seed a new `StdRng` (ChaCha12) from the operating system every time it creates the core, because a
//! copied generator would repeat its nonces. With 96 random bits, the probability of a repeat stays below 2⁻³² for
//! about four billion messages per key (NIST SP 800-38D). Rotate the key before then.

use bytes::{Buf, BytesMut};
use rand::CryptoRng;

use crate::wire::decode_trace::DecryptionInfo;
use crate::wire::error::WireError;
use crate::wire::keyring::{Key, Keyring, NONCE, TAG};

/// Length of the version byte and the nonce, which precede the ciphertext.
const HEADER: usize = 1 + NONCE;
/// Block size of the padding.
const BLOCK: usize = 16;

/// The encryption format of outgoing messages. Both formats are accepted on input.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum EncryptionVersion {
    /// With padding, as sent by members with memberlist protocol version 1.
    V0,
    /// Without padding, as sent by all other members.
    #[default]
    V1,
}

impl EncryptionVersion {
    /// Returns the maximum number of bytes that encryption adds: 45 for `V0` and 29 for `V1`.
    #[must_use]
    pub const fn overhead(self) -> usize {
        match self {
            Self::V0 => HEADER + BLOCK + TAG,
            Self::V1 => HEADER + TAG,
        }
    }

    /// Returns the encrypted length of a plaintext of `len` bytes.
    pub(crate) const fn sealed_len(self, len: usize) -> usize {
        match self {
            Self::V0 => HEADER + len + padding(len) + TAG,
            Self::V1 => HEADER + len + TAG,
        }
    }

    const fn byte(self) -> u8 {
        match self {
            Self::V0 => 0,
            Self::V1 => 1,
        }
    }
}

/// Generates a random nonce.
pub(crate) fn nonce(rng: &mut impl CryptoRng) -> [u8; NONCE] {
    let mut nonce = [0; NONCE];
    rng.fill_bytes(&mut nonce);
    nonce
}

/// Returns the padding length, 1 to 16 bytes, for a plaintext of `len` bytes.
const fn padding(len: usize) -> usize {
    BLOCK - len % BLOCK
}

/// Encrypts `plain` and appends the blob to `out`.
pub(crate) fn seal(
    out: &mut Vec<u8>,
    plain: &[u8],
    key: &Key,
    version: EncryptionVersion,
    nonce: [u8; NONCE],
    aad: &[u8],
) {
    out.reserve(version.sealed_len(plain.len()));
    out.push(version.byte());
    out.extend_from_slice(&nonce);
    let start = out.len();
    out.extend_from_slice(plain);
    if version == EncryptionVersion::V0 {
        let padding = padding(plain.len());
        out.resize(out.len() + padding, padding as u8);
    }
    match key.encrypt(&nonce, aad, out.get_mut(start..).unwrap_or_default()) {
        Some(tag) => out.extend_from_slice(&tag),
        // Too long for AES-GCM. Send an unreadable blob rather than plaintext.
        None => out.truncate(start),
    }
}

/// Decrypts a blob in place, trying each key in order. The result records which key worked.
///
/// # Errors
///
/// Returns [`WireError::NotEncrypted`] if the first byte is not an encryption version. All decryption failures return
/// [`WireError::NotDecrypted`], so that the error does not reveal which check failed.
pub(crate) fn open(mut blob: BytesMut, keys: &Keyring, aad: &[u8]) -> Result<(BytesMut, DecryptionInfo), WireError> {
    let version = match blob.first() {
        None => return Err(WireError::Empty),
        Some(0) => EncryptionVersion::V0,
        Some(1) => EncryptionVersion::V1,
        Some(_) => return Err(WireError::NotEncrypted),
    };
    if blob.len() < version.overhead() {
        return Err(WireError::NotDecrypted);
    }
    let (header, sealed) = blob.split_at_mut(HEADER);
    let nonce = header.last_chunk::<NONCE>().copied();
    let (Some(nonce), Some((text, tag))) = (nonce, sealed.split_last_chunk_mut::<TAG>()) else {
        return Err(WireError::NotDecrypted);
    };
    let fits = keys.iter().position(|key| key.decrypt(&nonce, aad, text, tag));
    let Some((key, plain)) = fits.and_then(|key| Some((key, plain_len(text, version)?))) else {
        // Wipe the buffer: after a padding error it contains plaintext.
        blob.fill(0);
        return Err(WireError::NotDecrypted);
    };
    let opened = DecryptionInfo { version: version.byte(), key, sealed: blob.len(), plain };
    blob.advance(HEADER);
    blob.truncate(plain);
    Ok((blob, opened))
}

/// Returns the length of the message without its padding, or `None` if the padding is invalid. Only a holder of the key
/// can produce invalid padding. Go's memberlist panics on it.
fn plain_len(text: &[u8], version: EncryptionVersion) -> Option<usize> {
    match version {
        EncryptionVersion::V1 => Some(text.len()),
        EncryptionVersion::V0 => {
            let padding = *text.last()?;
            let plain = text.len().checked_sub(padding.into())?;
            let valid = (1..=BLOCK).contains(&usize::from(padding))
                && text.len().is_multiple_of(BLOCK)
                && text.get(plain..)?.iter().all(|byte| *byte == padding);
            valid.then_some(plain)
        }
    }
}

#[cfg(test)]
mod tests;
