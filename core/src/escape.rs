//! Escapes text for one kind of output. Names, keys and reasons are stored and compared exactly as they were given, and
//! are escaped only where they are written out.

mod spelling;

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

/// Returns each character, and whether it could disguise the text. That is true of a [hidden](is_hidden) character,
/// unless ordinary spelling needs it in that place, as it needs the joiner in an emoji or a Persian word.
fn classify(text: &str) -> impl Iterator<Item = (char, bool)> {
    text.char_indices()
        .map(|(at, character)| (character, is_hidden(character) && !spelling::is_spelling(text, at, character)))
}

/// Returns whether [`printable`] would escape a part of the text.
#[must_use]
pub fn needs_escapes(text: &str) -> bool {
    classify(text).any(|(_, disguises)| disguises)
}

/// Escapes the characters that could disguise text on a page, a terminal or a log line, in JSON's syntax. Ordinary
/// spelling is kept. So are quotes and backslashes, so that a command in the text can be pasted, and so that escaping
/// twice changes nothing.
#[must_use]
pub fn printable(text: &str) -> Cow<'_, str> {
    escape_except(text, None)
}

/// Quotes a name for a message, as a JSON string. Unlike `{:?}`, this keeps ordinary spelling.
#[must_use]
pub fn quoted(name: &str) -> String {
    format!("\"{}\"", printable(&name.replace('\\', r"\\").replace('"', "\\\"")))
}

/// Like [`printable`] for serialised JSON, whose meaning does not change. Line feeds are kept, because they occur only
/// between tokens.
#[must_use]
pub fn printable_json(json: &str) -> Cow<'_, str> {
    // Long lines of Base64 are checked faster as bytes. JSON itself escapes the other ASCII control characters.
    if json.is_ascii() && !json.contains('\u{7f}') {
        return json.into();
    }
    escape_except(json, Some('\n'))
}

fn escape_except(text: &str, kept: Option<char>) -> Cow<'_, str> {
    let characters = || classify(text).map(|(character, disguises)| (character, disguises && Some(character) != kept));
    if !characters().any(|(_, escapes)| escapes) {
        return text.into();
    }
    let mut escaped = String::with_capacity(text.len());
    for (character, escapes) in characters() {
        match character {
            _ if !escapes => escaped.push(character),
            '\n' | '\r' | '\t' => escaped.extend(character.escape_default()),
            _ => escaped.extend(character.encode_utf16(&mut [0; 2]).iter().map(|unit| format!("\\u{unit:04x}"))),
        }
    }
    escaped.into()
}

/// Quotes text as one word for a POSIX shell. The result [needs no escapes](needs_escapes).
#[must_use]
pub fn shell_word(text: &str) -> Cow<'_, str> {
    if !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || "-_./:@+,".contains(c)) {
        return text.into();
    }
    if !needs_escapes(text) {
        return format!("'{}'", text.replace('\'', r"'\''")).into();
    }
    let mut quoted = "$'".to_owned();
    for (character, disguises) in classify(text) {
        if disguises || matches!(character, '\'' | '\\') {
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
        assert_eq!(printable("a\u{1b}[31m\r\n\u{202e}"), r"a\u001b[31m\r\n\u202e");
        assert_eq!(quoted("a\"\\\n\u{202e}"), r#""a\"\\\n\u202e""#);
        for text in ["bob's \"box\"", r"CORP\web1", "नोड-1", "e\u{301}"] {
            assert_eq!(printable(text), text);
        }
    }

    #[test]
    fn ordinary_spelling_stays_as_written() {
        for text in [
            "山田\u{3000}太郎",
            "می\u{200c}خواهم",
            "👩\u{200d}💻",
            "👩🏽\u{200d}⚕\u{fe0f} 🏳\u{fe0f}\u{200d}🌈",
            "🏴\u{e0067}\u{e0062}\u{e0073}\u{e0063}\u{e0074}\u{e007f}",
            "ශ්\u{200d}රී അവന്\u{200d}",
            "ភាសា\u{200b}ខ្មែរ",
            "«\u{a0}10\u{202f}000\u{a0}€\u{202f}!\u{a0}»",
        ] {
            let json = format!("\"{text}\"");
            assert_eq!((&*printable(text), &*printable_json(&json)), (text, &*json));
            assert_eq!((&*shell_word(text), quoted(text)), (&*format!("'{text}'"), json));
        }
    }

    #[test]
    fn the_same_characters_are_escaped_where_they_only_disguise() {
        for (text, shown) in [
            ("ad\u{200d}min\u{200c}", r"ad\u200dmin\u200c"),
            ("a\u{3000}b\u{a0}c\u{200b}", r"a\u3000b\u00a0c\u200b"),
            ("👩\u{200d}\u{200d}💻\u{200d}", r"👩\u200d\u200d💻\u200d"),
            ("م\u{202e}م\u{200f}م\u{61c}\u{200c}م", r"م\u202eم\u200fم\u061c\u200cم"),
            ("🏴\u{e0061}\u{e007f}", r"🏴\udb40\udc61\udb40\udc7f"),
        ] {
            assert_eq!(printable(text), shown);
            assert_eq!(serde_json::from_str::<String>(&format!("\"{shown}\"")).ok().as_deref(), Some(text));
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
