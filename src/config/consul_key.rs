//! Detects keys that Consul cannot store, without contacting it.
//!
//! Consul's HTTP server treats a key as a URL path. It normalises dot segments and empty segments, and so responds for
//! a different key. It also rejects unprintable characters. Such keys are valid in gossip and etcd.

/// Returns the reason why Consul cannot store this key, or `None` if no reason is known.
#[must_use]
pub fn refusal(key: &str) -> Option<&'static str> {
    let mut parts = key.split('/').peekable();
    if key.is_empty() {
        return Some("it is empty");
    }
    while let Some(part) = parts.next() {
        let last = parts.peek().is_none();
        if part == "." || part == ".." {
            return Some("it has a `.` or `..` path segment");
        }
        if part.is_empty() && !last {
            return Some("it begins with a slash or has an empty path segment");
        }
        if part.contains(unprintable) {
            return Some("it contains unprintable characters");
        }
    }
    None
}

/// Approximates Consul's rule, which allows only letters, marks, numbers, punctuation, symbols and the plain space. The
/// list is incomplete because Unicode grows every year. Other cases are detected from Consul's response.
pub(super) fn unprintable(c: char) -> bool {
    c.is_control()
        || (c.is_whitespace() && c != ' ')
        || matches!(c,
            '\u{ad}' | '\u{600}'..='\u{605}' | '\u{61c}' | '\u{6dd}' | '\u{70f}' | '\u{180e}' | '\u{200b}'..='\u{200f}'
            | '\u{202a}'..='\u{202e}' | '\u{2060}'..='\u{206f}' | '\u{e000}'..='\u{f8ff}' | '\u{feff}'
            | '\u{fff0}'..='\u{fffb}' | '\u{fffe}'..='\u{ffff}' | '\u{e0000}'..='\u{e0fff}' | '\u{f0000}'..='\u{10ffff}')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_that_consul_would_rewrite_or_reject_are_detected() {
        for key in
            ["", "/a", "a//b", "x/../y", "x/..", "./x", ".", "a\nb", "a\u{7f}", "a\u{a0}b", "a\u{200b}", "\u{feff}a"]
        {
            assert!(refusal(key).is_some(), "{key:?}");
        }
        for key in ["a", "a/b", "a/", "a b", "...", "a/.b", "b..", "ä/ß", "日本", "a?b#c%2f"] {
            assert_eq!(refusal(key), None, "{key:?}");
        }
    }
}
