//! Keeps messages short regardless of the fleet's size.

/// Maximum number of items listed in a message.
const MAX_LISTED: usize = 5;

/// Joins the first five items, each cut to 200 characters, and appends the number of items omitted.
#[must_use]
pub fn summarize(items: &[String]) -> String {
    let more = items.len().saturating_sub(MAX_LISTED);
    let named = items
        .iter()
        .take(MAX_LISTED)
        .map(|one| one.chars().take(200).collect::<String>())
        .collect::<Vec<_>>()
        .join("; ");
    if more > 0 { format!("{named}; and {more} more") } else { named }
}
