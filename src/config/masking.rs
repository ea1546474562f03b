//! Hides the secrets that appear outside a [`Secret`](super::Secret): in addresses, and in mistyped input.

use annulus_core::escape::hide_password;
use serde::Serializer;

use super::schema;

/// Returns the leading name of `text`, and the character that ends it. The rest may be a value that lacks its separator,
/// as in `acl_token:TOKEN`.
pub(super) fn name(text: &str) -> String {
    let is_in_name = |c: char| c.is_alphanumeric() || "_-.[]".contains(c);
    match text.char_indices().find(|(_, c)| !is_in_name(*c)) {
        Some((at, separator)) => cut(text, at + separator.len_utf8()),
        None => text.to_owned(),
    }
}

/// Returns a value without the credentials and the query of a URL, and without an [appended secret](appended_secret).
pub(super) fn value(text: &str) -> String {
    let text = hide_password(text);
    let query = text.find('?').map(|at| at + 1);
    let end = query.into_iter().chain(appended_secret(&text)).min();
    cut(&text, end.unwrap_or(text.len()))
}

/// Returns the offset of the secret in a value such as `ring password:SECRET`. YAML appends a line that lacks the space
/// after its colon to the value before it, if it is indented too far.
pub(super) fn appended_secret(text: &str) -> Option<usize> {
    let secrets = schema::KEYS.iter().filter(|key| key.kind.is_secret());
    let names = secrets.filter_map(|key| key.path.rsplit('.').next());
    // Without a space before it, `password:2379` is a host and a port.
    let starts = names.flat_map(|name| [format!(" {name}:"), format!(" {name}=")]);
    starts.filter_map(|start| Some(text.find(&start)? + start.len())).min()
}

/// Replaces the text after `end` with an ellipsis.
fn cut(text: &str, end: usize) -> String {
    match text.get(..end) {
        Some(start) if end < text.len() => format!("{start}…"),
        _ => text.to_owned(),
    }
}

/// Masks the secrets in each item of a list.
pub fn values(texts: &[String]) -> Vec<String> {
    texts.iter().map(|text| value(text)).collect()
}

/// Serializes the result of `value`.
pub(super) fn serialize_value<S: Serializer>(text: &str, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&value(text))
}

/// Serializes the result of [`values`].
pub(super) fn serialize_values<S: Serializer>(texts: &[String], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(values(texts))
}
