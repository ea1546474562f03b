//! Builds the list of accepted store names, built-in and custom, for error messages.

use strum::VariantNames as _;

use super::load::layer::edit_distance;
use super::{StoreKind, StoreName};

/// Returns the accepted names as "one of …", with the name closest to `given` if that looks like a typo.
pub(crate) fn expected(given: &str, custom: &[StoreName]) -> String {
    let mut known: Vec<&str> = StoreKind::VARIANTS.to_vec();
    known.extend(custom.iter().map(StoreName::as_str));
    let given = given.to_lowercase();
    let distances = known.iter().map(|name| (edit_distance(&given, name), name));
    let closest = distances.filter(|(distance, _)| *distance <= 2).min();
    let suggestion = closest.map(|(_, name)| format!(" (did you mean `{name}`?)")).unwrap_or_default();
    format!("one of {}{suggestion}", known.join(", "))
}
