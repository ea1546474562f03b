//! The trailer that Annulus appends to a member's metadata to advertise its capabilities.
//!
//! A member's metadata belongs to its application. Annulus appends a list of entries (type, length, value), their total
//! length, and a four-byte marker. Other implementations are unaffected: Serf's metadata starts with 255 and is
//! self-delimiting, and dskit's starts with 1. No entry type has either value, so a lone trailer is mistaken for
//! neither.
//!
//! A node with zone-aware routing also puts dskit's [`Place`] at the very start of the metadata. A trailer entry
//! records its length, to separate it from the application's metadata.

use bytes::{BufMut, Bytes, BytesMut};

use super::durable::Durable;
use super::place::{MAX_PLACE_LEN, Place};
use super::removal_window::RemovalWindow;
use crate::wire::{MAX_META, ProcessTag};

/// Maximum length of the application's metadata, in bytes. It leaves space for the zone prefix and for every trailer
/// entry except the API address and the ring settings.
pub const MAX_APPLICATION_META: usize = MAX_META - MAX_PLACE_LEN - RESERVED_LEN - FOOTER_LEN;

/// Space for the entries that peers depend on. They need 43 bytes. With the longest `http.advertise`, a trailer can
/// hold 45, so further entries displace such an address.
const RESERVED_LEN: usize = 49;

/// The marker that ends a trailer.
const MAGIC: [u8; 4] = *b"ann\xb5";

/// Size of the total-length byte and the marker.
const FOOTER_LEN: usize = 1 + MAGIC.len();

/// The entry type for the address of the node's HTTP API.
const API: u8 = 2;

/// The entry type for support of the [compact encoding](crate::wire::compact). It has no value.
pub(super) const COMPACT: u8 = 3;

/// The entry type for support of Annulus-only value types. It has no value.
pub(super) const OWN_TYPES: u8 = 4;

/// The entry type for the length of the prefix before the application's metadata.
const PREFIX_LEN: u8 = 5;

/// The entry type for [`Mirroring`] and the [`ProtocolLevel`], which have one byte each. An entry of its own for the
/// level would displace the longest API address.
const MIRRORING: u8 = 6;

/// The entry type for an observer. It has no value, and replaces [`OWN_TYPES`], which it implies.
pub(super) const OBSERVER: u8 = 7;

/// The entry type for the settings of the node's rings.
const RING_SETTINGS: u8 = 8;

/// The entry type for support of [transfers in pages](crate::kv::gossip::transfer). It has no value.
const PAGES: u8 = 9;

/// The entry type for [`RemovalWindow`].
const REMOVALS: u8 = 10;

/// The entry type for [`Durable`].
const DURABLE: u8 = 11;

/// The entry type for [`Trailer::may_lack_values`]. It has no value.
const MAY_LACK_VALUES: u8 = 12;

// Do not assign 13, which nodes of 0.2.0 send.

/// The entry type for [`Trailer::keyless_tombstones`]. It has no value.
const KEYLESS_TOMBSTONES: u8 = 14;

/// The entry type for [`Trailer::announcements`]. It has no value.
pub(super) const ANNOUNCEMENTS: u8 = 15;

/// The entry type for [`Trailer::tag`].
const TAG: u8 = 16;

/// The revision of the messages between Annulus nodes that a member speaks. Each level includes those below it.
///
/// A release that changes the wire adds one level, in place of a flag for each change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ProtocolLevel(u8);

impl ProtocolLevel {
    /// The level of release 0.2.0, and of a member that announces none.
    pub const BASE: Self = Self(1);
    /// The level of this release, 0.3.0.
    pub const CURRENT: Self = Self(2);
}

impl Default for ProtocolLevel {
    fn default() -> Self {
        Self::BASE
    }
}

/// A node's report of the stores that it writes to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mirroring {
    /// The node has two stores and writes only to its primary.
    Off = 0,
    /// The node writes to both of its stores.
    On = 1,
    /// Gossip is the node's only store.
    GossipOnly = 2,
}

impl Mirroring {
    /// Decodes a setting. An unknown one is no evidence of mirroring.
    const fn read(setting: u8) -> Self {
        match setting {
            1 => Self::On,
            2 => Self::GossipOnly,
            _ => Self::Off,
        }
    }
}

/// The Annulus-specific part of a member's metadata. Unknown entries from later versions are ignored.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Trailer {
    /// The tag that traffic for this process must carry.
    pub tag: Option<ProcessTag>,
    /// The address of the node's HTTP API: a URL, or a port on the member's IP address, such as `:8080` for HTTP or
    /// `https:8443` for HTTPS.
    pub api: Option<String>,
    /// Whether the node supports the [compact encoding](crate::wire::compact).
    pub compact: bool,
    /// Whether the node supports Annulus-only value types. See
    /// [`Codec::is_known_to_others`](crate::kv::Codec::is_known_to_others).
    pub own_types: bool,
    /// Whether the node [transfers values in pages](crate::kv::gossip::transfer). That follows from `own_types`, but
    /// peers of 0.2.0 wait for a member that does not announce it.
    pub pages: bool,
    /// Whether the node is an observer, which writes to no store. Implies `own_types`.
    pub observer: bool,
    /// The stores that the node writes to. `None` if it has one store and does not announce `own_types`.
    pub mirroring: Option<Mirroring>,
    /// The node's protocol level. It shares the entry of `mirroring`, and is announced only if that is set.
    pub level: ProtocolLevel,
    /// Set if the node keeps removals for a window.
    pub removals: Option<RemovalWindow>,
    /// Set if the node keeps values on a disk.
    pub durable: Option<Durable>,
    /// Whether the node has two stores, and has neither finished a restore nor found that it needs none.
    pub may_lack_values: bool,
    /// Whether the node stores the tombstones of entries whose key it does not have.
    pub keyless_tombstones: bool,
    /// Whether the node accepts announcements in place of updates, and responds to requests for those that it announces.
    pub announcements: bool,
    /// The prefix that dskit members read, from [`Place::encode`]. Empty without zone-aware routing.
    pub front: Bytes,
    /// The encoded settings that decide owners in the node's rings. `None` without `own_types`, or if they did not fit.
    pub ring_settings: Option<Bytes>,
}

impl Trailer {
    /// Parses the trailer of a member's metadata. Returns `None` if there is none.
    #[must_use]
    pub fn of(meta: &[u8]) -> Option<Self> {
        let begin = begin(meta)?;
        let mut trailer = Self::default();
        for (number, value) in entries(meta, begin) {
            match number {
                API => trailer.api = std::str::from_utf8(value).ok().map(str::to_owned),
                TAG => trailer.tag = ProcessTag::read(value),
                COMPACT => trailer.compact = true,
                PAGES => trailer.pages = true,
                MAY_LACK_VALUES => trailer.may_lack_values = true,
                KEYLESS_TOMBSTONES => trailer.keyless_tombstones = true,
                ANNOUNCEMENTS => trailer.announcements = true,
                OWN_TYPES => trailer.own_types = true,
                OBSERVER => {
                    trailer.observer = true;
                    trailer.own_types = true;
                }
                MIRRORING => {
                    // A node without a level migrates values by other rules, so its report does not count.
                    if let [setting, level @ 1..=u8::MAX, ..] = *value {
                        trailer.mirroring = Some(Mirroring::read(setting));
                        trailer.level = ProtocolLevel(level);
                    }
                }
                REMOVALS => trailer.removals = RemovalWindow::read(value),
                DURABLE => trailer.durable = Durable::read(value),
                PREFIX_LEN => trailer.front = Bytes::copy_from_slice(&meta[..front(meta, begin)]),
                RING_SETTINGS => trailer.ring_settings = Some(Bytes::copy_from_slice(value)),
                _ => {}
            }
        }
        Some(trailer)
    }

    /// Returns the application's metadata with the prefix and the trailer added. Entries that do not fit are omitted,
    /// and the metadata is returned unchanged if none remain. Within [`MAX_APPLICATION_META`], only the API address and
    /// the ring settings can be omitted.
    #[must_use]
    pub fn around(&self, application: &Bytes) -> Bytes {
        let room = MAX_META.saturating_sub(application.len() + FOOTER_LEN);
        let has_front = !self.front.is_empty() && self.front.len() + 3 <= room;
        let front = if has_front { &self.front[..] } else { &[] };
        let room = room.saturating_sub(front.len()).min(255);
        let front_len = [front.len() as u8];
        let api = self.api.as_deref().unwrap_or_default().as_bytes();
        let mirroring = [self.mirroring.map_or(0, |mirroring| mirroring as u8), self.level.0];
        let removals = self.removals.map(RemovalWindow::encode).unwrap_or_default();
        let durable = self.durable.map(Durable::encode).unwrap_or_default();
        let all: [(u8, &[u8], bool); 14] = [
            (PREFIX_LEN, &front_len, has_front),
            (TAG, self.tag.as_ref().map(ProcessTag::as_bytes).unwrap_or_default(), self.tag.is_some()),
            (OWN_TYPES, &[], self.own_types && !self.observer),
            (OBSERVER, &[], self.observer),
            (COMPACT, &[], self.compact),
            (MIRRORING, &mirroring, self.mirroring.is_some()),
            (PAGES, &[], self.pages),
            (REMOVALS, &removals, self.removals.is_some()),
            (DURABLE, &durable, self.durable.is_some()),
            (MAY_LACK_VALUES, &[], self.may_lack_values),
            (KEYLESS_TOMBSTONES, &[], self.keyless_tombstones),
            (ANNOUNCEMENTS, &[], self.announcements),
            // These come last, because their length varies and peers treat a missing one as unknown.
            (API, api, !api.is_empty()),
            (RING_SETTINGS, self.ring_settings.as_deref().unwrap_or_default(), self.ring_settings.is_some()),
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
        let mut meta = BytesMut::with_capacity(front.len() + application.len() + entries.len() + FOOTER_LEN);
        meta.put_slice(front);
        meta.put_slice(application);
        meta.put_slice(&entries);
        meta.put_u8(entries.len() as u8);
        meta.put_slice(&MAGIC);
        meta.freeze()
    }
}

/// Returns whether the metadata has a trailer with an entry of one of these types. Unlike [`Trailer::of`], it copies
/// nothing.
pub(super) fn has_entry(meta: &[u8], types: &[u8]) -> bool {
    begin(meta).is_some_and(|begin| entries(meta, begin).any(|(number, _)| types.contains(&number)))
}

/// Returns the process tag in the metadata. Unlike [`Trailer::of`], it copies nothing.
pub(crate) fn tag_in(meta: &[u8]) -> Option<ProcessTag> {
    let (_, value) = entries(meta, begin(meta)?).find(|(number, _)| *number == TAG)?;
    ProcessTag::read(value)
}

/// Returns the application's part of the announced metadata.
pub(crate) fn application(meta: &Bytes) -> Bytes {
    begin(meta).map_or_else(|| meta.clone(), |begin| meta.slice(front(meta, begin)..begin))
}

impl<'a> Place<'a> {
    /// Extracts the zone and role from a member's complete announced metadata. Returns `None` if the member does not
    /// use zone-aware routing.
    #[must_use]
    pub fn of(announced: &'a [u8]) -> Option<Self> {
        // Without a trailer, as on a dskit member, the whole metadata must be the encoded place. With a trailer, read
        // only the prefix whose length the trailer records, because the application's own metadata could start with
        // bytes that look like a place.
        let len = begin(announced).map_or(announced.len(), |begin| front(announced, begin));
        Self::read(&announced[..len]).filter(|(_, read)| *read == len).map(|(place, _)| place)
    }
}

/// Returns the length of the prefix before the application's metadata. `begin` is the offset of the trailer.
fn front(meta: &[u8], begin: usize) -> usize {
    let said = entries(meta, begin).find_map(|(number, value)| (number == PREFIX_LEN).then(|| value.first())?);
    said.map(|len| usize::from(*len)).filter(|len| *len <= begin).unwrap_or_default()
}

/// Iterates over the type and value of each entry in the trailer at offset `begin`.
fn entries(meta: &[u8], begin: usize) -> impl Iterator<Item = (u8, &[u8])> {
    let mut rest = meta.get(begin..meta.len() - FOOTER_LEN).unwrap_or_default();
    std::iter::from_fn(move || {
        let [number, len, more @ ..] = rest else { return None };
        let (value, next) = more.split_at_checked(usize::from(*len))?;
        rest = next;
        Some((*number, value))
    })
}

/// Returns the offset of the trailer, if there is one.
fn begin(meta: &[u8]) -> Option<usize> {
    let before = meta.strip_suffix(&MAGIC)?;
    let (len, before) = before.split_last()?;
    let begin = before.len().checked_sub(usize::from(*len))?;
    // Require complete entries, in case other metadata happens to end with the marker.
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
    use crate::swim::members::place::{MAX_ZONE_LEN, NodeRole};

    fn api(url: &str) -> Trailer {
        Trailer { api: Some(url.to_owned()), ..Trailer::default() }
    }

    #[test]
    fn application_metadata_and_trailer_round_trip() {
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
    fn the_entry_of_an_observer_implies_own_types() {
        let observer = Trailer { observer: true, own_types: true, ..Trailer::default() };
        let meta = observer.around(&Bytes::from_static(&[7; MAX_APPLICATION_META]));
        assert_eq!(Trailer::of(&meta), Some(observer));
        assert_eq!(entries(&meta, begin(&meta).unwrap()).map(|(number, _)| number).collect::<Vec<_>>(), [OBSERVER]);
    }

    #[test]
    fn metadata_starts_with_the_dskit_zone_prefix_and_round_trips() {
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
        // Real dskit metadata, then metadata that only resembles it.
        assert_eq!(Place::of(b"\x01\x02\x06zone-a"), Some(place));
        let alike = Bytes::from_static(b"\x01\x02\x06zone-a");
        assert_eq!((Place::of(&api(":1").around(&alike)), Place::of(b"\x01\x02\x01ab")), (None, None));
    }

    #[test]
    fn application_metadata_takes_priority_when_space_runs_out() {
        for (application, url) in [(vec![7; MAX_META], ":8080".to_owned()), (vec![7; 10], "x".repeat(254))] {
            let application = Bytes::from(application);
            assert_eq!(api(&url).around(&application), application);
        }
        assert_eq!(Trailer::default().around(&Bytes::from_static(b"a")), "a");
        // Capability flags take priority over the API address.
        let both = Trailer { compact: true, ..api("http://ring.example.com") };
        let all = both.around(&Bytes::from(vec![7; MAX_META - FOOTER_LEN - 10]));
        assert_eq!(Trailer::of(&all), Some(Trailer { compact: true, ..Trailer::default() }));
        assert_eq!(Trailer::of(&both.around(&Bytes::new())), Some(both));
    }

    /// Returns a trailer with every entry that peers depend on, and the longest zone.
    fn all_required() -> Trailer {
        let zone = "z".repeat(MAX_ZONE_LEN);
        Trailer {
            tag: ProcessTag::read(&[0x81, 2, 3, 4]),
            api: None,
            compact: true,
            own_types: true,
            pages: true,
            observer: false,
            mirroring: Some(Mirroring::On),
            level: ProtocolLevel::CURRENT,
            removals: Some(RemovalWindow::new(1)),
            durable: Some(Durable::new("node-1")),
            may_lack_values: true,
            keyless_tombstones: true,
            announcements: true,
            front: Place { zone: &zone, role: NodeRole::Bridge }.encode().unwrap(),
            ring_settings: None,
        }
    }

    #[test]
    fn the_longest_application_metadata_leaves_six_bytes_beside_the_required_entries() {
        let meta = all_required().around(&Bytes::from_static(&[7; MAX_APPLICATION_META]));
        assert_eq!(Trailer::of(&meta), Some(all_required()));
        assert_eq!(MAX_META - meta.len(), 6);
    }

    #[test]
    fn the_longest_advertised_url_fits_beside_the_required_entries() {
        let trailer = Trailer { api: Some(format!("https://{}", "x".repeat(200))), ..all_required() };
        let meta = trailer.around(&Bytes::new());
        assert_eq!(tag_in(&meta), trailer.tag);
        assert_eq!(Trailer::of(&meta), Some(trailer));
    }

    #[test]
    fn optional_entries_never_displace_required_ones() {
        for application_len in [0, 300, MAX_APPLICATION_META] {
            let application = Bytes::from(vec![7; application_len]);
            for len in 1..=255 {
                let with_api = Trailer { api: Some("x".repeat(len)), ..all_required() };
                let with_settings = Trailer { ring_settings: Some(vec![1; len].into()), ..all_required() };
                for trailer in [with_api, with_settings] {
                    let meta = trailer.around(&application);
                    let required = Trailer { api: None, ring_settings: None, ..Trailer::of(&meta).unwrap() };
                    assert_eq!(required, all_required(), "{len} bytes beside {application_len} of the application");
                    assert!(meta.len() <= MAX_META);
                }
            }
        }
    }

    #[test]
    fn mirroring_round_trips() {
        for mirroring in [None, Some(Mirroring::Off), Some(Mirroring::On), Some(Mirroring::GossipOnly)] {
            let trailer = Trailer { mirroring, ..api(":1") };
            assert_eq!(Trailer::of(&trailer.around(&Bytes::from_static(b"app"))), Some(trailer));
        }
    }

    #[test]
    fn a_report_without_a_level_is_ignored() {
        for meta in [&b"\x06\x01\x01\x03ann\xb5"[..], b"\x06\x02\x01\x00\x04ann\xb5"] {
            assert_eq!(Trailer::of(meta), Some(Trailer::default()));
        }
    }

    #[test]
    fn the_last_release_has_a_lower_level_and_a_later_one_has_a_higher_level() {
        let released = Trailer::of(b"\x04\x00\x06\x02\x01\x01\x06ann\xb5").unwrap();
        assert_eq!(released.level, ProtocolLevel::BASE);
        assert!(released.level < ProtocolLevel::CURRENT);

        let later = Trailer::of(b"\x04\x00\x06\x03\x01\xffx\x07ann\xb5").unwrap();
        assert!(later.level > ProtocolLevel::CURRENT);
        assert_eq!(Trailer { level: released.level, ..later }, released);
    }

    /// Release 0.2.0 accepts any value of that byte from 1 upwards.
    #[test]
    fn the_level_changes_only_the_byte_after_the_mirroring_setting() {
        let released = Trailer { own_types: true, mirroring: Some(Mirroring::On), ..Trailer::default() };
        let current = Trailer { level: ProtocolLevel::CURRENT, ..released.clone() };
        assert_eq!(released.around(&Bytes::new()), b"\x04\x00\x06\x02\x01\x01\x06ann\xb5"[..]);
        assert_eq!(current.around(&Bytes::new()), b"\x04\x00\x06\x02\x01\x02\x06ann\xb5"[..]);
        assert_eq!(Trailer::of(&current.around(&Bytes::new())), Some(current));
    }

    #[test]
    fn unknown_trailer_entries_are_skipped() {
        let all = Bytes::from_static(b"app\x7e\x01x\x02\x02:1\x7f\x00\x09ann\xb5");
        assert_eq!((application(&all), Trailer::of(&all)), (Bytes::from_static(b"app"), Some(api(":1"))));
    }

    proptest! {
        #[test]
        fn arbitrary_metadata_parses_without_panic(meta in proptest::collection::vec(any::<u8>(), 0..64), marked in any::<bool>()) {
            let meta = Bytes::from([meta, if marked { MAGIC.to_vec() } else { Vec::new() }].concat());
            let application = application(&meta);
            let is_inside = |part: &Bytes| part.is_empty() || meta.windows(part.len()).any(|window| window == part);
            prop_assert!(is_inside(&application));
            let _ = Place::of(&meta);
            prop_assert_eq!(application.len() < meta.len(), Trailer::of(&meta).is_some());
        }
    }
}
