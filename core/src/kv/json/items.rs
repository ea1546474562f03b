//! Serialises canonical CBOR by making the same serializer calls as the equivalent [`serde_json::Value`] would.
//!
//! CBOR stores some doubles in 32 bits. A general transcoder would emit those as `f32`, which prints with fewer digits.

use std::cell::Cell;
use std::iter::repeat_n;

use serde::ser::{Error as _, Serialize, Serializer};

use crate::kv::encoding::structure::{ARRAY, Head, MAP, NEGATIVE, TEXT, UNSIGNED, split_head};

/// A cursor over canonical CBOR. Each call of `serialize` consumes one item.
pub(super) struct Items<'a>(Cell<&'a [u8]>);

impl<'a> Items<'a> {
    pub(super) const fn new(bytes: &'a [u8]) -> Self {
        Self(Cell::new(bytes))
    }
}

impl Serialize for Items<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let cut = || S::Error::custom("an encoded JSON value is incomplete");
        let bytes = self.0.get();
        let (Head { major, argument }, rest) = split_head(bytes).ok_or_else(cut)?;
        self.0.set(rest);
        match (major, &bytes[..bytes.len() - rest.len()]) {
            (UNSIGNED, _) => serializer.serialize_u64(argument),
            (NEGATIVE, _) => serializer.serialize_i64(!argument as i64),
            (TEXT, _) => {
                let (text, rest) = rest.split_at_checked(argument as usize).ok_or_else(cut)?;
                self.0.set(rest);
                serializer.serialize_str(std::str::from_utf8(text).map_err(S::Error::custom)?)
            }
            (ARRAY, _) => serializer.collect_seq(repeat_n(self, argument as usize)),
            (MAP, _) => serializer.collect_map(repeat_n((self, self), argument as usize)),
            (_, [0xf4]) => serializer.serialize_bool(false),
            (_, [0xf5]) => serializer.serialize_bool(true),
            (_, [0xf6]) => serializer.serialize_unit(),
            (_, float) => serializer.serialize_f64(serde_cbor::from_slice(float).map_err(S::Error::custom)?),
        }
    }
}
