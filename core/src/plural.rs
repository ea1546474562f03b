//! Counts with a noun in the right grammatical number, for messages.

use std::fmt::Display;

/// Formats a count with a regular noun: "1 key", "2 keys".
#[must_use]
pub fn count(number: impl Display, noun: &str) -> String {
    counted(number, noun, &format!("{noun}s"))
}

/// Formats a count with the singular or the plural form of a phrase: "1 key is", "2 keys are".
#[must_use]
pub fn counted(number: impl Display, singular: &str, plural: &str) -> String {
    let number = number.to_string();
    format!("{number} {}", if number == "1" { singular } else { plural })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_one_takes_the_singular() {
        assert_eq!([0, 1, 2, 11].map(|number| count(number, "key")), ["0 keys", "1 key", "2 keys", "11 keys"]);
        assert_eq!([1, 2].map(|number| counted(number, "key is", "keys are")), ["1 key is", "2 keys are"]);
    }
}
