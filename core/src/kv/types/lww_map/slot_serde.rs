//! Reads the entries of a map with Serde.

use std::fmt;
use std::marker::PhantomData;

use serde::de::{Error as _, IgnoredAny, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};

use super::Slot;
use super::slot_value::SlotValue;
use crate::kv::encoding::source::Source;

impl<'de, V: Deserialize<'de>> Deserialize<'de> for Slot<V> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if let Some(source) = Source::current() {
            return deserializer.deserialize_map(OriginalSlot { source: &source, value: PhantomData });
        }
        let PlainSlot { value, stamp } = PlainSlot::deserialize(deserializer)?;
        Ok(Self { value: value.map(SlotValue::Plain), stamp })
    }
}

#[derive(Deserialize)]
#[serde(rename = "Slot", expecting = "struct Slot", bound = "V: Deserialize<'de>")]
struct PlainSlot<V> {
    #[serde(default = "Option::default", deserialize_with = "present")]
    value: Option<V>,
    stamp: i64,
}

fn present<'de, V: Deserialize<'de>, D: Deserializer<'de>>(deserializer: D) -> Result<Option<V>, D::Error> {
    V::deserialize(deserializer).map(Some)
}

/// Reads a slot whose value keeps its bytes.
struct OriginalSlot<'a, V> {
    source: &'a Source,
    value: PhantomData<V>,
}

impl<'de, V: Deserialize<'de>> Visitor<'de> for OriginalSlot<'_, V> {
    type Value = Slot<V>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("struct Slot")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Slot<V>, A::Error> {
        let mut value = None;
        let mut stamp = None;
        while let Some(field) = map.next_key::<&str>()? {
            match field {
                "value" if value.is_none() => value = Some(self.source.next_value(field, &mut map)?),
                "stamp" if stamp.is_none() => stamp = Some(map.next_value()?),
                "value" | "stamp" => return Err(A::Error::custom(format_args!("duplicate field `{field}`"))),
                _ => _ = map.next_value::<IgnoredAny>()?,
            }
        }

        let stamp = stamp.ok_or_else(|| A::Error::missing_field("stamp"))?;
        Ok(Slot { value: value.map(|original| SlotValue::Original(Box::new(original))), stamp })
    }
}
