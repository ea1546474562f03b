//! Parses responses that wrap a stored value.
//!
//! A value may be nested as deeply as the JSON parser allows, and the response adds one more level.

use serde::de::DeserializeOwned;
use serde_json::{Deserializer, Map, Value};

/// Parses JSON. The nesting limit applies to each field of the outermost object separately.
pub(super) fn parse(text: &[u8]) -> serde_json::Result<Value> {
    serde_json::from_slice(text).or_else(|error| parse_fields(text).ok_or(error))
}

fn parse_fields(mut text: &[u8]) -> Option<Value> {
    let mut fields = Map::new();
    loop {
        let name = next_after(if fields.is_empty() { b"{" } else { b"," }, &mut text)?;
        fields.insert(name, next_after(b":", &mut text)?);
        if text.trim_ascii() == b"}" {
            return Some(fields.into());
        }
    }
}

/// Consumes a separator and the value that follows it.
fn next_after<T: DeserializeOwned>(separator: &[u8], text: &mut &[u8]) -> Option<T> {
    let rest = text.trim_ascii_start().strip_prefix(separator)?;
    let mut values = Deserializer::from_slice(rest).into_iter();
    let value = values.next()?.ok()?;
    *text = &rest[values.byte_offset()..];
    Some(value)
}

#[cfg(test)]
mod tests {
    use super::parse;

    #[test]
    fn a_response_may_wrap_the_deepest_value_but_must_be_valid() {
        let response =
            |depth| format!(r#"{{"key":"k","value":{}{},"version":1}}"#, "[".repeat(depth), "]".repeat(depth));
        let deepest = response(127);
        assert_eq!(parse(deepest.as_bytes()).ok().map(|json| json.to_string()).as_ref(), Some(&deepest));

        for invalid in [response(128), format!("{deepest}x"), deepest.replace('}', ",}"), deepest.replace('}', "")] {
            assert!(parse(invalid.as_bytes()).is_err(), "{invalid}");
        }
    }
}
