//! The checksum layer: `0c ‖ CRC-32/IEEE, big-endian ‖ rest`.
//!
//! The checksum covers everything after its five-byte header. It is computed after compression and before encryption.
//! It is optional on every packet, and the same peer may send packets with and without it.
//!
//! Sources: memberlist v0.6.0, net.go, `rawSendMsgPacket` and `ingestPacket`; the polynomial is that of RFC 1952 §8.

use bytes::{Buf, BufMut, Bytes};

use crate::wire::decode_trace::{DecodeTrace, Stage};
use crate::wire::error::WireError;
use crate::wire::kind;

/// Length of the checksum header, in bytes.
pub const CRC_HEADER: usize = 5;

/// Writes the header for `rest`.
pub(crate) fn write(out: &mut Vec<u8>, rest: &[u8]) {
    out.put_u8(kind::CRC);
    out.put_u32(crc32fast::hash(rest));
}

/// Verifies and removes the checksum. Input without a checksum header is returned unchanged.
pub(crate) fn strip(bytes: Bytes, trace: &mut DecodeTrace) -> Result<Bytes, WireError> {
    if bytes.first() != Some(&kind::CRC) {
        return Ok(bytes);
    }
    trace.enter(Stage::Crc);
    let Some((mut header, _)) = bytes.split_at_checked(CRC_HEADER) else {
        return Err(trace.stop(bytes.len(), WireError::Truncated));
    };
    header.advance(1);
    let expected = header.get_u32();
    let rest = bytes.slice(CRC_HEADER..);
    let found = crc32fast::hash(&rest);
    if found != expected {
        return Err(trace.stop(1, WireError::CrcMismatch { expected, found }));
    }
    trace.crc = Some(expected);
    Ok(rest)
}
