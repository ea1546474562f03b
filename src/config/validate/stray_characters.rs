//! Warnings for stray characters in names, addresses, paths and secrets.
//!
//! `zone-a` with a trailing space is a separate zone, although it looks the same on every page. Environment files,
//! `--set` and copied text also tend to leave quotes, brackets and comments in a value. Such values are used as given,
//! because changing one would rename a running instance.

use std::net::Ipv6Addr;

use crate::config::consul_key::unprintable;
use crate::config::error::ConfigProblem;
use crate::config::{Config, load, masking};

const QUOTES: [char; 6] = ['"', '\'', '\u{2018}', '\u{2019}', '\u{201c}', '\u{201d}'];

/// Returns a warning for each value with stray characters.
pub(crate) fn warnings(config: &Config) -> Vec<ConfigProblem> {
    let mut found = Vec::new();
    for (key, text) in load::texts(config) {
        let in_list = key.ends_with(']');
        if masking::appended_secret(&text).is_some() {
            let reason = "contains the name and value of a secret setting, which is therefore neither applied nor \
                          hidden; write that setting as `key: value` on its own line, and replace the secret";
            found.push(ConfigProblem { key, reason: reason.to_owned() });
        } else if let Some(fault) = in_name(&text, in_list) {
            let shown: String = text.chars().take(60).collect();
            found.push(ConfigProblem { key, reason: format!("{shown:?} {fault}") });
        }
    }
    for (key, secret) in config.kv.secrets() {
        if let Some(fault) = in_secret(secret.expose()) {
            let reason = format!("{fault}; check that this is part of the secret");
            found.push(ConfigProblem { key: key.to_owned(), reason });
        }
    }
    found
}

fn in_name(text: &str, in_list: bool) -> Option<&'static str> {
    Some(if text.trim() != text {
        "begins or ends with whitespace, which counts as part of the value; remove it"
    } else if text.contains(is_invisible) {
        "contains an invisible character, which counts as part of the value; type the value again"
    } else if text.starts_with(QUOTES) || text.ends_with(QUOTES) {
        "begins or ends with a quote, which counts as part of the value; remove it"
    } else if is_bracketed(text) {
        "begins or ends with a bracket, which counts as part of the value; remove it, and write a list as a,b"
    } else if text.contains(" #") {
        "contains a comment, which counts as part of the value; move the comment to its own line"
    } else if text.ends_with([',', ';']) || (in_list && text.contains(',')) {
        "contains a separator, which counts as part of the value; remove it, or write separate list items"
    } else {
        return None;
    })
}

/// Describes the stray characters in a secret, if any. A secret may contain anything, so only surrounding whitespace
/// and invisible characters count.
fn in_secret(text: &str) -> Option<&'static str> {
    if text.trim() != text {
        Some("begins or ends with whitespace or a line break")
    } else if text.contains(is_invisible) {
        Some("contains an invisible character")
    } else {
        text.strip_prefix(QUOTES).is_some_and(|rest| rest.ends_with(QUOTES)).then_some("is enclosed in quotes")
    }
}

fn is_invisible(c: char) -> bool {
    // `unprintable` misses some invisible characters: the grapheme joiner, Hangul fillers, the blank Braille pattern
    // and variation selectors.
    unprintable(c)
        || matches!(
            c,
            '\u{34f}' | '\u{115f}' | '\u{1160}' | '\u{2800}' | '\u{3164}' | '\u{fe00}'..='\u{fe0f}' | '\u{ffa0}'
        )
}

/// Returns `true` for the start or end of a list or map, but not for an IPv6 address in brackets.
fn is_bracketed(text: &str) -> bool {
    let inside = text.split_once('[').and_then(|(_, rest)| rest.split_once(']')).map(|(inside, _)| inside);
    let is_ipv6 = inside.and_then(|inside| inside.split('%').next()).is_some_and(|ip| ip.parse::<Ipv6Addr>().is_ok());
    // A placeholder has its own warning.
    let is_placeholder = super::placeholders::placeholder(text).is_some();
    (text.starts_with(['[', '{']) || text.ends_with([']', '}'])) && !is_ipv6 && !is_placeholder
}
