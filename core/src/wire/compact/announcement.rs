//! The parts of the messages that announce updates and deliver them on request.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use siphasher::sip::SipHasher13;

use super::CompactError;

/// The encoded size of an [`Announcement`], in bytes.
pub(crate) const ANNOUNCEMENT_LEN: usize = 12;

/// Maximum number of updates in one request, and in its response.
pub(crate) const MAX_FETCHED: usize = 4096;

/// Stands for an update that the sender delivers on request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Announcement {
    /// The update's [id](update_id).
    pub id: u64,
    /// The length of the update, in bytes.
    pub size: u32,
}

/// Returns the id of an update: the SipHash-1-3 of its bytes, with a key of zeros.
#[must_use]
pub fn update_id(update: &[u8]) -> u64 {
    SipHasher13::new().hash(update)
}

pub(super) fn put_announcements(out: &mut BytesMut, announcements: &[Announcement]) {
    out.reserve(ANNOUNCEMENT_LEN * announcements.len());
    for Announcement { id, size } in announcements {
        out.put_u64_le(*id);
        out.put_u32_le(*size);
    }
}

pub(super) fn get_announcements(bytes: &mut Bytes) -> Result<Vec<Announcement>, CompactError> {
    let mut announcements = Vec::with_capacity(bytes.len() / ANNOUNCEMENT_LEN);
    while bytes.has_remaining() {
        let id = bytes.try_get_u64_le().map_err(|_| CompactError::Truncated)?;
        let size = bytes.try_get_u32_le().map_err(|_| CompactError::Truncated)?;
        announcements.push(Announcement { id, size });
    }
    Ok(announcements)
}

pub(super) fn put_updates(out: &mut BytesMut, updates: &[Bytes]) {
    for update in updates {
        // An update is limited to a little over 16 MiB.
        out.put_u32_le(update.len() as u32);
        out.put_slice(update);
    }
}

pub(super) fn get_updates(bytes: &mut Bytes) -> Result<Vec<Bytes>, CompactError> {
    let mut updates = Vec::new();
    while bytes.has_remaining() {
        let len = bytes.try_get_u32_le().map_err(|_| CompactError::Truncated)? as usize;
        if len > bytes.len() {
            return Err(CompactError::Truncated);
        }
        if updates.len() == MAX_FETCHED {
            return Err(CompactError::Damaged);
        }
        updates.push(bytes.split_to(len));
    }
    Ok(updates)
}
