//! Keeps messages short regardless of the fleet's size.

/// Maximum number of items listed in a message.
const NAMED: usize = 5;

/// Joins the first five items, each cut to 200 characters, and appends the number of items omitted.
#[must_use]
pub fn few(waits: &[String]) -> String {
    let more = waits.len().saturating_sub(NAMED);
    let named =
        waits.iter().take(NAMED).map(|one| one.chars().take(200).collect::<String>()).collect::<Vec<_>>().join("; ");
    if more > 0 { format!("{named}; and {more} more") } else { named }
}
