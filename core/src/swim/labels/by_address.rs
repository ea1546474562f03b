//! Which label each address sends.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use crate::wire::Label;

/// The most recent cluster label received from each address.
///
/// There is one address per member, but usually only one label, or two during a rollout. To save memory, each address
/// stores only an index into a list of labels.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HeardLabels {
    labels: Vec<Label>,
    /// Sorted by address.
    entries: Vec<Entry>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Entry {
    address: Address,
    label: u8,
}

/// An address in a form that is fast to compare. IPv4 addresses are mapped to IPv6, as on a dual-stack socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Address {
    network: u64,
    host: u64,
    port: u16,
}

impl From<SocketAddr> for Address {
    fn from(address: SocketAddr) -> Self {
        let ip = match address.ip() {
            IpAddr::V4(ip) => ip.to_ipv6_mapped(),
            IpAddr::V6(ip) => ip,
        };
        Self { network: (ip.to_bits() >> 64) as u64, host: ip.to_bits() as u64, port: address.port() }
    }
}

impl HeardLabels {
    /// Returns the label of the last packet from `address`, or `None` if none is recorded.
    #[must_use]
    pub fn of(&self, address: SocketAddr) -> Option<&Label> {
        let position = self.position(address.into()).ok()?;
        self.labels.get(usize::from(self.entries.get(position)?.label))
    }

    fn position(&self, address: Address) -> Result<usize, usize> {
        self.entries.binary_search_by_key(&address, |entry| entry.address)
    }

    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    /// Removes all addresses except these.
    pub(crate) fn keep(&mut self, addresses: impl Iterator<Item = SocketAddr>) {
        let kept: BTreeSet<Address> = addresses.map(Address::from).collect();
        self.entries.retain(|entry| kept.contains(&entry.address));
        self.entries.shrink_to_fit();
    }

    pub(crate) fn set(&mut self, address: SocketAddr, label: &Label) {
        let address = address.into();
        match (self.position(address), self.number(label)) {
            (Ok(position), Some(label)) => self.entries[position].label = label,
            (Err(position), Some(label)) => self.entries.insert(position, Entry { address, label }),
            // All label indexes are in use, so a peer is inventing labels. Remove the entry rather than keep a stale
            // one.
            (Ok(position), None) => {
                self.entries.remove(position);
            }
            (Err(_), None) => {}
        }
    }

    /// Returns whether `label` is new and all label indexes are in use.
    pub(crate) fn has_no_index_for(&self, label: &Label) -> bool {
        self.labels.len() > usize::from(u8::MAX) && !self.labels.contains(label)
    }

    /// Returns the index of a label, assigning one if necessary. Returns `None` if all are in use.
    fn number(&mut self, label: &Label) -> Option<u8> {
        if self.has_no_index_for(label) {
            self.remove_unused();
        }
        if let Some(known) = self.labels.iter().position(|known| known == label) {
            return u8::try_from(known).ok();
        }
        let number = u8::try_from(self.labels.len()).ok()?;
        self.labels.push(label.clone());
        Some(number)
    }

    /// Removes the labels that no address uses, and renumbers the rest.
    fn remove_unused(&mut self) {
        let old = std::mem::take(&mut self.labels);
        let mut renumbered = BTreeMap::new();
        for entry in &mut self.entries {
            entry.label = *renumbered.entry(entry.label).or_insert_with_key(|number| {
                self.labels.push(old[usize::from(*number)].clone());
                (self.labels.len() - 1) as u8
            });
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::net::Ipv4Addr;

    use super::*;

    fn address(number: u32) -> SocketAddr {
        SocketAddr::from((Ipv4Addr::from_bits(0x0a00_0000 + number), 7946))
    }

    fn label(number: u32) -> Label {
        number.to_string().parse().unwrap()
    }

    #[test]
    fn each_address_has_the_label_that_was_set_last() {
        let mut heard = HeardLabels::default();
        for number in [5, 1, 9, 3, 7] {
            heard.set(address(number), &label(number % 2));
        }
        heard.set(address(9), &label(4));
        let labels = [1, 3, 5, 7, 9, 11].map(|number| heard.of(address(number)).cloned());
        assert_eq!(labels, [Some(1), Some(1), Some(1), Some(1), Some(4), None].map(|known| known.map(label)));
        let mapped = SocketAddr::from((Ipv4Addr::from_bits(0x0a00_0009).to_ipv6_mapped(), 7946));
        assert_eq!(heard.of(mapped), Some(&label(4)), "IPv4-mapped address from a dual-stack socket");
    }

    #[test]
    fn unused_labels_are_evicted() {
        let mut heard = HeardLabels::default();
        heard.set(address(1), &label(1));
        for number in 0..10_000 {
            heard.set(address(2), &label(number));
            assert_eq!(heard.of(address(2)), Some(&label(number)));
        }
        assert_eq!(heard.of(address(1)), Some(&label(1)));
        assert!(heard.labels.len() <= 256);
    }

    #[test]
    fn labels_beyond_the_256_limit_are_dropped_and_never_confused() {
        let mut heard = HeardLabels::default();
        for number in 0..300 {
            heard.set(address(number), &label(number));
        }
        heard.set(address(7), &label(1000));
        for number in 0..300 {
            let known = heard.of(address(number));
            assert_eq!(known.cloned(), (number < 256 && number != 7).then(|| label(number)), "{number}");
        }
    }
}
