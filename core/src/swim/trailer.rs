//! What Annulus says of a node, behind what its application says.
//!
//! A member's metadata belong to its application. A node of ours adds to their end: entries (number, length, value),
//! the length of all entries, and four bytes by which the end is known. Whoever does not know that reads on as before:
//! Serf's metadata begin with 255 and say themselves how long they are, dskit's begin with 1. No entry has one of these
//! numbers, so a trailer that stands alone passes for neither.
//!
//! What dskit announces, its [`Place`], only a node with zone-aware routing has, and at the very beginning. One entry
//! says how long that is, so that it is told from what the application says behind it.

use bytes::{BufMut, Bytes, BytesMut};

use super::place::{MAX_PLACE, Place};
use crate::wire::MAX_META;

/// Most bytes that an application may announce: there must be room for what nodes of ours have to know of each other
/// behind it, and for its zone before it.
pub const MAX_APPLICATION_META: usize = MAX_META - END - 4 - MAX_PLACE - 3;

/// The end of all metadata that have a trailer.
const MARK: [u8; 4] = *b"ann\xb5";

/// Length of all entries, and the mark.
const END: usize = 1 + MARK.len();

/// The entry that says where the node's HTTP API is.
const API: u8 = 2;

/// The entry that says that it understands [few bytes](crate::wire::compact). Nothing is in it.
const COMPACT: u8 = 3;

/// The entry that says that it knows values that only Annulus has. Nothing is in it.
const OWN_TYPES: u8 = 4;

/// The entry that says how many bytes stand in front of what the application says.
const FRONT: u8 = 5;

/// What Annulus says of a node. Entries that a later version adds are passed over.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Trailer {
    /// Where others reach the node's HTTP API: a URL; or `:8080` for a port at the address of the member, and
    /// `https:8443` where TLS is spoken.
    pub api: Option<String>,
    /// Whether it understands [few bytes](crate::wire::compact).
    pub compact: bool,
    /// Whether it knows values that only Annulus has: see
    /// [`Codec::is_known_to_others`](crate::kv::Codec::is_known_to_others).
    pub own_types: bool,
    /// What stands in front of the application's metadata, for members of dskit: [`Place::encode`]. Empty where zones
    /// do not count.
    pub front: Bytes,
}

impl Trailer {
    /// What a member's metadata have around those of its application.
    #[must_use]
    pub fn of(meta: &[u8]) -> Option<Self> {
        let begin = begin(meta)?;
        let mut trailer = Self::default();
        for (number, value) in entries(meta, begin) {
            match number {
                API => trailer.api = std::str::from_utf8(value).ok().map(str::to_owned),
                COMPACT => trailer.compact = true,
                OWN_TYPES => trailer.own_types = true,
                FRONT => trailer.front = Bytes::copy_from_slice(&meta[..front(meta, begin)]),
                _ => {}
            }
        }
        Some(trailer)
    }

    /// The metadata of an application with this around them, as much of it as there is room for. As they are when there
    /// is nothing to say.
    #[must_use]
    pub fn around(&self, application: &Bytes) -> Bytes {
        let room = MAX_META.saturating_sub(application.len() + END);
        let has_front = !self.front.is_empty() && self.front.len() + 3 <= room;
        let front = if has_front { &self.front[..] } else { &[] };
        let room = room.saturating_sub(front.len()).min(255);
        let (front_len, api) = ([front.len() as u8], self.api.as_deref().unwrap_or_default().as_bytes());
        let all: [(u8, &[u8], bool); 4] = [
            (FRONT, &front_len, has_front),
            (OWN_TYPES, &[], self.own_types),
            (COMPACT, &[], self.compact),
            (API, api, !api.is_empty()),
        ];
        let mut entries = Vec::new();
        for (number, value, is_said) in all {
            if is_said && entries.len() + 2 + value.len() <= room {
                entries.extend([number, value.len() as u8]);
                entries.extend(value);
            }
        }
        if entries.is_empty() {
            return application.clone();
        }
        let mut meta = BytesMut::with_capacity(front.len() + application.len() + entries.len() + END);
        meta.put_slice(front);
        meta.put_slice(application);
        meta.put_slice(&entries);
        meta.put_u8(entries.len() as u8);
        meta.put_slice(&MARK);
        meta.freeze()
    }
}

/// What the application says, of all that a member announced.
pub(super) fn application(meta: &Bytes) -> Bytes {
    begin(meta).map_or_else(|| meta.clone(), |begin| meta.slice(front(meta, begin)..begin))
}

impl<'a> Place<'a> {
    /// Where a member is, of all that it announced; `None` for one without zone-aware routing.
    #[must_use]
    pub fn of(announced: &'a [u8]) -> Option<Self> {
        // Members of dskit announce nothing else. What an application of ours says may begin alike, so there the
        // trailer has to say that it is a place.
        let len = begin(announced).map_or(announced.len(), |begin| front(announced, begin));
        Self::read(&announced[..len]).filter(|(_, read)| *read == len).map(|(place, _)| place)
    }
}

/// How much stands in front of what the application says, where the trailer begins here.
fn front(meta: &[u8], begin: usize) -> usize {
    let said = entries(meta, begin).find_map(|(number, value)| (number == FRONT).then(|| value.first())?);
    said.map(|len| usize::from(*len)).filter(|len| *len <= begin).unwrap_or_default()
}

/// Number and value of each entry of a trailer that begins here.
fn entries(meta: &[u8], begin: usize) -> impl Iterator<Item = (u8, &[u8])> {
    let mut rest = meta.get(begin..meta.len() - END).unwrap_or_default();
    std::iter::from_fn(move || {
        let [number, len, more @ ..] = rest else { return None };
        let (value, next) = more.split_at_checked(usize::from(*len))?;
        rest = next;
        Some((*number, value))
    })
}

/// Where the trailer begins, if there is one.
fn begin(meta: &[u8]) -> Option<usize> {
    let before = meta.strip_suffix(&MARK)?;
    let (len, before) = before.split_last()?;
    let begin = before.len().checked_sub(usize::from(*len))?;
    // Whole entries, or it is something else that ends alike.
    let mut rest = &before[begin..];
    while let [_, len, more @ ..] = rest {
        rest = more.get(usize::from(*len)..)?;
    }
    rest.is_empty().then_some(begin)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use proptest::prelude::*;

    use super::*;
    use crate::swim::place::NodeRole;

    fn api(url: &str) -> Trailer {
        Trailer { api: Some(url.to_owned()), ..Trailer::default() }
    }

    #[test]
    fn both_parts_come_back() {
        for application in [&b""[..], b"rack 7", b"\xff\x81\xa1a", b"\x01zone", b"ann\xb5", &[7; 480]] {
            let application = Bytes::copy_from_slice(application);
            let all = api(":8080").around(&application);
            assert!(all.len() <= MAX_META);
            assert_eq!((super::application(&all), Trailer::of(&all)), (application, Some(api(":8080"))));
        }
        let alone = api(":1").around(&Bytes::new());
        assert!(![1, 255].contains(&alone[0]), "neither dskit's metadata nor Serf's");
    }

    #[test]
    fn dskit_reads_the_zone_and_we_read_all() {
        let place = Place { zone: "zone-a", role: NodeRole::Bridge };
        let said = Trailer { compact: true, front: place.encode().unwrap(), ..api(":8080") };
        for application in [&b""[..], b"rack 7", b"\x01\x01\x01b", &[7; MAX_APPLICATION_META]] {
            let application = Bytes::copy_from_slice(application);
            let all = said.around(&application);
            assert!(all.starts_with(b"\x01\x02\x06zone-a") && all.len() <= MAX_META);
            assert_eq!((super::application(&all), Place::of(&all)), (application, Some(place)));
            assert!(Trailer::of(&all).unwrap().compact);
        }
        assert_eq!(Trailer::of(&said.around(&Bytes::new())), Some(said));
        // One of dskit's, and what only looks like it.
        assert_eq!(Place::of(b"\x01\x02\x06zone-a"), Some(place));
        let alike = Bytes::from_static(b"\x01\x02\x06zone-a");
        assert_eq!((Place::of(&api(":1").around(&alike)), Place::of(b"\x01\x02\x01ab")), (None, None));
    }

    #[test]
    fn without_room_the_application_goes_first() {
        for (application, url) in [(vec![7; MAX_META], ":8080".to_owned()), (vec![7; 10], "x".repeat(254))] {
            let application = Bytes::from(application);
            assert_eq!(api(&url).around(&application), application);
        }
        assert_eq!(Trailer::default().around(&Bytes::from_static(b"a")), "a");
        // What others rely on comes before what people look at.
        let both = Trailer { compact: true, ..api("http://ring.example.com") };
        let all = both.around(&Bytes::from(vec![7; MAX_META - END - 10]));
        assert_eq!(Trailer::of(&all), Some(Trailer { compact: true, ..Trailer::default() }));
        assert_eq!(Trailer::of(&both.around(&Bytes::new())), Some(both));
    }

    #[test]
    fn entries_of_later_versions_are_passed_over() {
        let all = Bytes::from_static(b"app\x09\x01x\x02\x02:1\x08\x00\x09ann\xb5");
        assert_eq!((application(&all), Trailer::of(&all)), (Bytes::from_static(b"app"), Some(api(":1"))));
    }

    proptest! {
        #[test]
        fn any_metadata_are_read(meta in proptest::collection::vec(any::<u8>(), 0..64), marked in any::<bool>()) {
            let meta = Bytes::from([meta, if marked { MARK.to_vec() } else { Vec::new() }].concat());
            let application = application(&meta);
            let is_inside = |part: &Bytes| part.is_empty() || meta.windows(part.len()).any(|window| window == part);
            prop_assert!(is_inside(&application));
            let _ = Place::of(&meta);
            prop_assert_eq!(application.len() < meta.len(), Trailer::of(&meta).is_some());
        }
    }
}
