//! Reasons stay short, however large the fleet is.

/// How many nodes a reason names.
const NAMED: usize = 5;

/// The first of them, and how many more there are.
#[must_use]
pub fn few(waits: &[String]) -> String {
    let more = waits.len().saturating_sub(NAMED);
    let named =
        waits.iter().take(NAMED).map(|one| one.chars().take(200).collect::<String>()).collect::<Vec<_>>().join("; ");
    if more > 0 { format!("{named}; and {more} more") } else { named }
}
