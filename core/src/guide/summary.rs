//! Keeps messages short regardless of the fleet's size.

use crate::wording::list_with;

/// Maximum number of items listed in a message.
const MAX_LISTED: usize = 5;

/// Joins the first five items, each cut to 200 characters, and appends the number of items omitted.
#[must_use]
pub fn summarize(items: &[String]) -> String {
    list_with("; ", items.iter().map(|item| format!("{item:.200}")), MAX_LISTED)
}
