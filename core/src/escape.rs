//! Escapes text for one kind of output. Names, keys and reasons are stored and compared exactly as they were given, and
//! are escaped only where they are written out.

use std::borrow::Cow;

/// Returns whether a character is invisible, looks like a space, or changes how adjacent text is displayed.
#[must_use]
pub fn is_hidden(character: char) -> bool {
    character.is_control()
        || (character.is_whitespace() && character != ' ')
        || matches!(
            character,
            '\u{ad}'
                | '\u{34f}'
                | '\u{61c}'
                | '\u{115f}'
                | '\u{1160}'
                | '\u{180e}'
                | '\u{200b}'..='\u{200f}'
                | '\u{2028}'..='\u{202e}'
                | '\u{2060}'..='\u{206f}'
                | '\u{3164}'
                | '\u{feff}'
                | '\u{ffa0}'
                | '\u{fff9}'..='\u{fffb}'
                | '\u{e0000}'..='\u{e007f}'
        )
}

/// Escapes [hidden](is_hidden) characters for a terminal or a log line. Quotes and backslashes are kept, so that a
/// command in the text can be pasted, and so that escaping twice changes nothing.
#[must_use]
pub fn printable(text: &str) -> Cow<'_, str> {
    if !text.contains(is_hidden) {
        return text.into();
    }
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        if is_hidden(character) {
            escaped.extend(character.escape_default());
        } else {
            escaped.push(character);
        }
    }
    escaped.into()
}

/// Escapes the [hidden](is_hidden) characters that serialised JSON may still contain, without changing its meaning.
/// Line feeds are kept, because they occur only between tokens.
#[must_use]
pub fn printable_json(json: &str) -> Cow<'_, str> {
    let needs_escape = |character: char| character != '\n' && is_hidden(character);
    // Long lines of Base64 are checked faster as bytes. JSON itself escapes the other ASCII control characters.
    if (json.is_ascii() && !json.contains('\u{7f}')) || !json.contains(needs_escape) {
        return json.into();
    }
    let mut escaped = String::with_capacity(json.len());
    for character in json.chars() {
        if needs_escape(character) {
            escaped.extend(character.encode_utf16(&mut [0; 2]).iter().map(|unit| format!("\\u{unit:04x}")));
        } else {
            escaped.push(character);
        }
    }
    escaped.into()
}

/// Quotes text as one word for a POSIX shell. The result has no hidden characters.
#[must_use]
pub fn shell_word(text: &str) -> Cow<'_, str> {
    if !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || "-_./:@+,".contains(c)) {
        return text.into();
    }
    if !text.contains(is_hidden) {
        return format!("'{}'", text.replace('\'', r"'\''")).into();
    }
    let mut quoted = "$'".to_owned();
    for character in text.chars() {
        if is_hidden(character) || matches!(character, '\'' | '\\') {
            quoted.extend(character.encode_utf8(&mut [0; 4]).bytes().map(|byte| format!("\\{byte:03o}")));
        } else {
            quoted.push(character);
        }
    }
    (quoted + "'").into()
}

/// Returns `command` with positional arguments appended, for a message that suggests a command. Quotes the arguments
/// for the shell, and inserts `--` if any of them looks like an option.
#[must_use]
pub fn shell_command(command: &str, arguments: &[&str]) -> String {
    let end_of_options = if arguments.iter().any(|argument| argument.starts_with('-')) { " --" } else { "" };
    arguments
        .iter()
        .fold(format!("{command}{end_of_options}"), |line, argument| format!("{line} {}", shell_word(argument)))
}

/// Replaces the user name and password in a URL or address with `***`. The URL need not be valid: a password may contain
/// characters that should have been percent-encoded.
#[must_use]
pub fn hide_password(url: &str) -> Cow<'_, str> {
    let scheme = url.split_once("://").filter(|(scheme, _)| scheme.chars().all(|c| c.is_ascii_alphabetic()));
    let (scheme, rest) = url.split_at(scheme.map_or(0, |(scheme, _)| scheme.len() + "://".len()));
    let Some((credentials, host)) = rest.rsplit_once('@') else { return url.into() };
    match credentials.split_once('/') {
        // The `@` is part of the path.
        Some((authority, _)) if !authority.contains([':', '@']) => url.into(),
        _ => format!("{scheme}***@{host}").into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_hidden_characters_are_escaped() {
        assert_eq!(printable("a\u{1b}[31m\r\n\u{202e}"), r"a\u{1b}[31m\r\n\u{202e}");
        for text in ["bob's \"box\"", r"CORP\web1", "नोड-1", "e\u{301}"] {
            assert_eq!(printable(text), text);
        }
    }

    #[test]
    fn hidden_characters_in_json_become_escapes() {
        assert_eq!(printable_json("[\n\"\u{7f}\"]"), "[\n\"\\u007f\"]");
        assert_eq!(printable_json("\"ü\u{9b}\u{e0001}\""), r#""ü\u009b\udb40\udc01""#);
    }

    #[test]
    fn arguments_are_quoted_only_if_necessary() {
        assert_eq!(shell_command("x", &["a-1", "", "a b", "a'b", "a\n"]), r"x a-1 '' 'a b' 'a'\''b' $'a\012'");
        assert_eq!(shell_command("x", &["ring", "--all"]), "x -- ring --all");
    }

    #[test]
    fn passwords_are_hidden_even_in_invalid_urls() {
        for password in ["secret", "a@b", "a/b", "1/2#3?4", "a://b", ""] {
            assert_eq!(hide_password(&format!("https://admin:{password}@host:1/x")), "https://***@host:1/x");
            assert_eq!(hide_password(&format!("admin:{password}@host:1")), "***@host:1");
        }
        for url in ["http://host:1/x", "http://host/a@b", "unix:///run/a@b.sock"] {
            assert_eq!(hide_password(url), url);
        }
    }
}
