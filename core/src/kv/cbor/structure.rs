//! Examines encoded CBOR without knowing its type.

use std::cmp::Ordering;
use std::ops::Range;

use serde::de::{Deserialize as _, IgnoredAny};

/// CBOR's major types.
pub(in crate::kv) const UNSIGNED: u8 = 0;
pub(in crate::kv) const NEGATIVE: u8 = 1;
pub(in crate::kv) const TEXT: u8 = 3;
pub(in crate::kv) const ARRAY: u8 = 4;
pub(in crate::kv) const MAP: u8 = 5;

/// The heads of collections of indefinite length.
const OPEN_ARRAY: u8 = 0x9f;
const OPEN_MAP: u8 = 0xbf;

/// Splits off the head of an item. Returns the major type, the head's argument and the remaining bytes.
pub(in crate::kv) fn split_head(bytes: &[u8]) -> Option<(u8, u64, &[u8])> {
    let (first, rest) = bytes.split_first()?;
    let (major, info) = (first >> 5, first & 31);
    if info < 24 {
        return Some((major, info.into(), rest));
    }
    let (argument, rest) = rest.split_at_checked(1 << (info - 24))?;
    Some((major, argument.iter().fold(0, |sum, byte| sum << 8 | u64::from(*byte)), rest))
}

/// Returns the length of the first item, or `None` if it is invalid.
pub(super) fn item_len(bytes: &[u8]) -> Option<usize> {
    let mut deserializer = serde_cbor::Deserializer::from_slice(bytes);
    IgnoredAny::deserialize(&mut deserializer).ok()?;
    Some(deserializer.byte_offset())
}

/// Iterates over the positions of an array's elements, or of a map's keys and values. Other items have no children.
fn children(item: &[u8]) -> impl Iterator<Item = Range<usize>> {
    let mut position = match (item.first(), split_head(item)) {
        (Some(&(OPEN_ARRAY | OPEN_MAP)), _) => 1,
        (_, Some((ARRAY | MAP, _, rest))) => item.len() - rest.len(),
        _ => item.len(),
    };
    std::iter::from_fn(move || {
        let start = position;
        position += item_len(&item[start..])?;
        Some(start..position)
    })
}

/// Returns the names and indexes that lead to the value at `offset`, as in `tenant-7/burst`.
pub(super) fn path_to(mut item: &[u8], mut offset: usize) -> String {
    let mut path = Vec::new();
    let mut follows_name = false;
    while let Some((index, child)) = { children(item).enumerate().find(|(_, child)| child.contains(&offset)) } {
        let key = children(item).take(index).last().filter(|_| item[0] >> 5 == MAP);
        let name = key.and_then(|key| serde_cbor::from_slice::<&str>(&item[key]).ok());

        // Every map entry wraps its content in a field called `value`.
        let is_wrapper = follows_name && name == Some("value");
        if !is_wrapper {
            path.push(name.map_or_else(|| index.to_string(), |name| format!("{name:.100}")));
        }
        follows_name = name.is_some() && !is_wrapper;

        offset -= child.start;
        item = &item[child];
    }
    path.join("/")
}

/// Orders two items by their bytes, except that a map of indefinite length is first ordered by its number of fields, as
/// other maps are by their head. A copy that has lost fields is therefore always less than its original.
pub(in crate::kv) fn compare(one: &[u8], other: &[u8]) -> Ordering {
    if one == other || one.first() != other.first() {
        return one.cmp(other);
    }
    let lengths = match one.first() {
        Some(&OPEN_ARRAY) => Ordering::Equal,
        _ => children(one).count().cmp(&children(other).count()),
    };
    let first_difference = || {
        let mut pairs = children(one).zip(children(other));
        pairs.find_map(|(left, right)| Some(compare(&one[left], &other[right])).filter(|order| order.is_ne()))
    };
    lengths.then_with(|| first_difference().unwrap_or_else(|| one.cmp(other)))
}
