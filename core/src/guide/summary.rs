//! Keeps messages short regardless of the fleet's size.

use crate::wording::{list_with, shorten};

/// Maximum number of items listed in a message.
const MAX_LISTED: usize = 5;

/// Maximum length of an item, in characters.
const MAX_ITEM_CHARS: usize = 200;

/// Follows the name of a node that has not acknowledged the latest decision.
pub(super) const NOT_ANSWERED: &str = "has not answered";

/// Joins the first five items, each shortened to 200 characters, and appends the number of items omitted.
#[must_use]
pub fn summarize(items: &[String]) -> String {
    list_with("; ", items.iter().map(|item| shorten(item, MAX_ITEM_CHARS)), MAX_LISTED)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_item_ends_with_a_whole_word() {
        assert!(summarize(&["reason ".repeat(40)]).ends_with(" reason…"));
    }
}
