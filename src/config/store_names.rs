//! Checks lists of store names, and describes the accepted names for error messages.

use strum::VariantNames as _;

use super::load::layer::edit_distance;
use super::{StoreKind, StoreName};

/// Returns the accepted names as "one of …", with the name closest to `given` if that looks like a typo.
pub fn expected(given: &str, custom: &[StoreName]) -> String {
    let mut known: Vec<&str> = StoreKind::VARIANTS.to_vec();
    known.extend(custom.iter().map(StoreName::as_str));
    let given = given.to_lowercase();
    let distances = known.iter().map(|name| (edit_distance(&given, name), name));
    let closest = distances.filter(|(distance, _)| *distance <= 2).min();
    let suggestion = closest.map(|(_, name)| format!(" (did you mean `{name}`?)")).unwrap_or_default();
    format!("one of {}{suggestion}", known.join(", "))
}

/// Parses the names of a table's lease stores.
pub(crate) fn of_lease_stores(names: &[String]) -> Result<Vec<StoreName>, String> {
    if !(1..=2).contains(&names.len()) || names.first() == names.get(1) {
        return Err("must name one store, or two different stores for a move".to_owned());
    }
    names.iter().map(|name| name.parse().map_err(|error| format!("must not have an {error}"))).collect()
}
