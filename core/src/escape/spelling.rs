//! Recognises the places where ordinary spelling needs a hidden character.
//!
//! The same character can disguise text elsewhere. A joiner makes one emoji of two, but between Latin letters it only
//! makes two equal-looking names differ. The decision therefore depends on the adjacent characters.

use super::is_hidden;

/// The emoji flags of England, Scotland and Wales, which are the only common use of tag characters.
const FLAGS: [&str; 3] = [
    "\u{1f3f4}\u{e0067}\u{e0062}\u{e0065}\u{e006e}\u{e0067}\u{e007f}",
    "\u{1f3f4}\u{e0067}\u{e0062}\u{e0073}\u{e0063}\u{e0074}\u{e007f}",
    "\u{1f3f4}\u{e0067}\u{e0062}\u{e0077}\u{e006c}\u{e0073}\u{e007f}",
];

/// Returns whether the hidden `character` at byte `at` of `text` is part of the spelling.
pub(super) fn is_spelling(text: &str, at: usize, character: char) -> bool {
    let visible = |neighbour: Option<char>| neighbour.filter(|neighbour| !is_hidden(*neighbour)).unwrap_or(' ');
    let before = visible(text[..at].chars().next_back());
    let after = visible(text[at + character.len_utf8()..].chars().next());
    let both = |is: fn(char) -> bool| is(before) && is(after);
    match character {
        // Non-joiner and joiner.
        '\u{200c}' => both(has_joining_forms) || is_virama(before),
        '\u{200d}' => both(has_joining_forms) || is_virama(before) || both(is_emoji),
        // Zero-width space.
        '\u{200b}' => both(is_written_without_spaces),
        // Ideographic space.
        '\u{3000}' => is_east_asian(before) || is_east_asian(after),
        // No-break spaces, as in French punctuation and in grouped digits.
        '\u{a0}' | '\u{202f}' => {
            before == '«'
                || (before != ' ' && ":;!?»%€".contains(after))
                || both(|neighbour| neighbour.is_ascii_digit())
                || both(is_mongolian)
        }
        // Mongolian vowel separator.
        '\u{180e}' => both(is_mongolian),
        // Each character of a flag has four bytes.
        '\u{e0000}'..='\u{e007f}' => (1..=6)
            .filter_map(|place| text.get(at.checked_sub(4 * place)?..))
            .any(|rest| FLAGS.iter().any(|flag| rest.starts_with(flag))),
        _ => false,
    }
}

/// Arabic, Syriac, N'Ko, the scripts of India and Sri Lanka, Myanmar, Khmer and Mongolian.
fn has_joining_forms(character: char) -> bool {
    matches!(character, '\u{600}'..='\u{dff}' | '\u{1000}'..='\u{109f}' | '\u{1780}'..='\u{18af}')
}

/// The sign that removes a consonant's vowel in an Indic script. A joiner may follow it at the end of a word.
fn is_virama(character: char) -> bool {
    character == '\u{dca}' || (matches!(character, '\u{900}'..='\u{d7f}') && u32::from(character) % 0x80 == 0x4d)
}

/// Thai, Lao, Myanmar and Khmer.
fn is_written_without_spaces(character: char) -> bool {
    matches!(character, '\u{e00}'..='\u{eff}' | '\u{1000}'..='\u{109f}' | '\u{1780}'..='\u{17ff}')
}

fn is_mongolian(character: char) -> bool {
    matches!(character, '\u{1800}'..='\u{18af}')
}

/// Han, kana, Hangul, their punctuation and the full-width forms.
fn is_east_asian(character: char) -> bool {
    matches!(
        character,
        '\u{2e80}'..='\u{9fff}'
            | '\u{ac00}'..='\u{d7af}'
            | '\u{f900}'..='\u{faff}'
            | '\u{ff01}'..='\u{ffef}'
            | '\u{20000}'..='\u{3ffff}'
    )
}

/// Pictographs, skin tones, and the selector that requests the emoji form of a symbol.
fn is_emoji(character: char) -> bool {
    matches!(character, '\u{2190}'..='\u{21ff}' | '\u{2600}'..='\u{27bf}' | '\u{2b00}'..='\u{2bff}' | '\u{fe0f}')
        || matches!(character, '\u{1f000}'..='\u{1faff}')
}
