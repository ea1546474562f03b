//! A member's zone and routing role, encoded as in dskit's node metadata.
//!
//! | byte | content |
//! |--:|---|
//! | 0 | 1, the version |
//! | 1 | the role: 1 member, 2 bridge |
//! | 2 | the length of the zone's name |
//! | 3 … | the name |
//!
//! dskit writes only these bytes and ignores any that follow. An Annulus node with a zone therefore puts them at the
//! start of its metadata, followed by the application's metadata and a [`Trailer`](crate::swim::Trailer).
//!
//! Source: dskit, kv/memberlist/node_meta.go.

use bytes::{BufMut, Bytes, BytesMut};
use serde::{Deserialize, Serialize};

/// Maximum length of a zone name, in bytes. The same as in dskit.
pub const MAX_ZONE_LEN: usize = 16;

/// Length of the header before the zone name.
const HEADER_LEN: usize = 3;

/// Maximum encoded length of a place.
pub(crate) const MAX_PLACE_LEN: usize = HEADER_LEN + MAX_ZONE_LEN;

const VERSION: u8 = 1;

/// A member's role in zone-aware gossip routing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, strum::VariantNames)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "lowercase")]
pub enum NodeRole {
    /// Gossips within its own zone.
    #[default]
    Member,
    /// Gossips within its own zone and with the bridges of other zones.
    Bridge,
}

impl NodeRole {
    /// Returns a short, stable name for status output and scripts.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Member => "member",
            Self::Bridge => "bridge",
        }
    }

    const fn number(self) -> u8 {
        match self {
            Self::Member => 1,
            Self::Bridge => 2,
        }
    }

    const fn of(number: u8) -> Option<Self> {
        match number {
            1 => Some(Self::Member),
            2 => Some(Self::Bridge),
            _ => None,
        }
    }
}

/// The zone and role that a member announces for zone-aware gossip routing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Place<'a> {
    /// The name of the zone. Never empty.
    pub zone: &'a str,
    /// The member's role in that zone.
    pub role: NodeRole,
}

impl<'a> Place<'a> {
    /// Encodes the place as dskit node metadata. Returns `None` if the zone name is empty, is longer than 16 bytes, or
    /// contains control characters.
    #[must_use]
    pub fn encode(self) -> Option<Bytes> {
        let Self { zone, role } = self;
        let mut bytes = BytesMut::with_capacity(HEADER_LEN + zone.len());
        bytes.put_slice(&[VERSION, role.number(), u8::try_from(zone.len()).ok()?]);
        bytes.put_slice(zone.as_bytes());
        // Validate with the decoder, so that both directions apply the same rules.
        Place::read(&bytes)?;
        Some(bytes.freeze())
    }

    /// Decodes the place at the start of `bytes` and returns it with its encoded length.
    pub(crate) fn read(bytes: &'a [u8]) -> Option<(Self, usize)> {
        let [VERSION, role, len, rest @ ..] = bytes else { return None };
        let role = NodeRole::of(*role)?;
        let len = usize::from(*len);
        let zone = std::str::from_utf8(rest.get(..len)?).ok()?;
        let valid = (1..=MAX_ZONE_LEN).contains(&len) && !zone.chars().any(char::is_control);
        valid.then_some((Self { zone, role }, HEADER_LEN + len))
    }
}

/// Returns a copy of `meta`, which must start with a place, with the role replaced.
pub(crate) fn with_role(meta: &Bytes, role: NodeRole) -> Bytes {
    let mut changed = BytesMut::from(&meta[..]);
    if let Some(byte) = changed.get_mut(1) {
        *byte = role.number();
    }
    changed.freeze()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn zone_metadata_encoding_matches_dskit() {
        let place = Place { zone: "zone-a", role: NodeRole::Member };
        assert_eq!(place.encode().unwrap(), b"\x01\x01\x06zone-a"[..]);
        let bridge = with_role(&place.encode().unwrap(), NodeRole::Bridge);
        assert_eq!(bridge, b"\x01\x02\x06zone-a"[..]);
        assert_eq!(Place::read(&bridge), Some((Place { role: NodeRole::Bridge, ..place }, 9)));
        for zone in ["", "a-zone-of-17-char", "a\tb"] {
            assert_eq!(Place { zone, role: NodeRole::Member }.encode(), None, "{zone:?}");
        }
    }

    #[test]
    fn malformed_zone_metadata_is_rejected() {
        for bytes in [&b""[..], b"\x01\x01", b"\x02\x01\x01a", b"\x01\x03\x01a", b"\x01\x01\x00", b"\x01\x01\x02a"] {
            assert_eq!(Place::read(bytes), None, "{bytes:?}");
        }
        assert_eq!(Place::read(b"\x01\x01\x01\xff"), None);
    }
}
