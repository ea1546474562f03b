//! Finds numbers that a JSON parser would round without an error.

/// This many significant digits identify any double.
const DOUBLE_DIGITS: usize = 17;

/// The largest number of significant digits in the exact decimal form of a double.
const MAX_DIGITS: usize = 767;

/// Iterates over the number literals of a valid JSON text.
pub(super) fn of(text: &str) -> impl Iterator<Item = &str> {
    let mut rest = text;
    std::iter::from_fn(move || {
        loop {
            rest = &rest[rest.bytes().position(|byte| matches!(byte, b'"' | b'-' | b'0'..=b'9'))?..];
            let Some(string) = rest.strip_prefix('"') else { break };
            rest = after_string(string)?;
        }
        let len =
            rest.bytes().take_while(|byte| matches!(byte, b'0'..=b'9' | b'.' | b'e' | b'E' | b'+' | b'-')).count();
        let (number, after) = rest.split_at(len);
        rest = after;
        Some(number)
    })
}

/// Returns the text after the first quote that is not escaped.
fn after_string(mut rest: &str) -> Option<&str> {
    loop {
        let (before, after) = rest.split_once('"')?;
        if before.bytes().rev().take_while(|byte| *byte == b'\\').count().is_multiple_of(2) {
            return Some(after);
        }
        rest = after;
    }
}

/// Returns `true` if parsing and storing the literal preserves its value.
///
/// An integer must be read back with the same digits. A literal with a fraction or an exponent denotes the nearest
/// double, unless it has more digits than a double holds or is out of range.
pub(super) fn is_preserved(literal: &str) -> bool {
    if literal.parse::<i64>().is_ok() || literal.parse::<u64>().is_ok() {
        return true;
    }
    let Some(double) = literal.parse::<f64>().ok().filter(|double| double.is_finite()) else { return false };
    let written = digits(literal);
    let is_integer = !literal.contains(['.', 'e', 'E']);
    if !is_integer && double.is_normal() && written.len() <= DOUBLE_DIGITS {
        return true;
    }
    let is_same = |printed: String| digits(&printed) == written;
    is_same(serde_json::Value::from(double).to_string())
        || !is_integer
            && (1..=MAX_DIGITS).contains(&written.len())
            && is_same(format!("{double:.precision$e}", precision = written.len() - 1))
}

/// Returns the significant digits of a literal.
fn digits(literal: &str) -> String {
    let mantissa = literal.split(['e', 'E']).next().unwrap_or_default();
    mantissa.trim_matches(['-', '0', '.']).replace('.', "")
}
