//! Examines encoded CBOR without knowing its type.

use std::cmp::Ordering;
use std::ops::Range;

use serde::de::{Deserialize as _, IgnoredAny};

/// CBOR's major types.
pub(in crate::kv) const UNSIGNED: u8 = 0;
pub(in crate::kv) const NEGATIVE: u8 = 1;
const BYTES: u8 = 2;
pub(in crate::kv) const TEXT: u8 = 3;
pub(in crate::kv) const ARRAY: u8 = 4;
pub(in crate::kv) const MAP: u8 = 5;
const TAG: u8 = 6;

/// The heads of items of indefinite length, and the byte that ends such an item.
const OPEN_BYTES: u8 = 0x5f;
const OPEN_TEXT: u8 = 0x7f;
const OPEN_ARRAY: u8 = 0x9f;
const OPEN_MAP: u8 = 0xbf;
const BREAK: u8 = 0xff;

/// The head of an item.
pub(in crate::kv) struct Head {
    /// The major type.
    pub(in crate::kv) major: u8,
    /// The item's number or length.
    pub(in crate::kv) argument: u64,
}

/// Returns the head of an item and the remaining bytes.
pub(in crate::kv) fn split_head(bytes: &[u8]) -> Option<(Head, &[u8])> {
    let (first, rest) = bytes.split_first()?;
    let major = first >> 5;
    let info = first & 31;
    if info < 24 {
        return Some((Head { major, argument: info.into() }, rest));
    }
    let (argument, rest) = rest.split_at_checked(1 << (info - 24))?;
    let argument = argument.iter().fold(0, |sum, byte| sum << 8 | u64::from(*byte));
    Some((Head { major, argument }, rest))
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
        (_, Some((Head { major: ARRAY | MAP, .. }, rest))) => item.len() - rest.len(),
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
    if one == other {
        return Ordering::Equal;
    }
    let sort_key = |item| {
        let mut key = Vec::new();
        append_sort_key(item, &mut key).map(|_| key)
    };
    sort_key(one).cmp(&sort_key(other))
}

/// Copies the first item to `key`, with a count after the head of each map of indefinite length. Returns the remaining
/// bytes. The item has been through the decoder or the encoder, which bounds the recursion.
fn append_sort_key<'a>(bytes: &'a [u8], key: &mut Vec<u8>) -> Option<&'a [u8]> {
    if let [head @ (OPEN_BYTES | OPEN_TEXT | OPEN_ARRAY | OPEN_MAP), content @ ..] = bytes {
        return append_indefinite(*head, content, key);
    }

    let (Head { major, argument }, mut rest) = split_head(bytes)?;
    if matches!(major, BYTES | TEXT) {
        rest = rest.get(usize::try_from(argument).ok()?..)?;
    }
    key.extend_from_slice(&bytes[..bytes.len() - rest.len()]);

    let children = match major {
        ARRAY => argument,
        MAP => argument.checked_mul(2)?,
        TAG => 1,
        _ => 0,
    };
    (0..children).try_fold(rest, |rest, _| append_sort_key(rest, key))
}

fn append_indefinite<'a>(head: u8, mut content: &'a [u8], key: &mut Vec<u8>) -> Option<&'a [u8]> {
    let mut count = 0_u32;
    key.push(head);
    let count_range = key.len()..key.len() + size_of_val(&count);
    key.resize(count_range.end, 0);

    while *content.first()? != BREAK {
        content = append_sort_key(content, key)?;
        count += 1;
    }
    key.push(BREAK);

    if head == OPEN_MAP {
        key[count_range].copy_from_slice(&count.to_be_bytes());
    }
    content.get(1..)
}
