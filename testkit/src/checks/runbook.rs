//! Parses `docs/runbooks.md` into commands and their expected output.

use std::collections::BTreeMap;

/// The commands of one runbook.
#[derive(Clone, Debug, Default)]
pub struct Runbook {
    /// Diagnostic commands, each with its example output.
    pub shown: Vec<(String, String)>,
    /// The shell commands that resolve the alert.
    pub cure: String,
}

/// Returns every runbook, by alert name.
///
/// # Panics
/// If a heading appears twice.
pub fn read(page: &str) -> BTreeMap<String, Runbook> {
    let mut books = BTreeMap::new();
    for part in page.split("\n## Annulus").skip(1) {
        let (name, text) = part.split_once('\n').unwrap_or((part, ""));
        let text = text.split("\n## ").next().unwrap_or_default();
        let book = Runbook {
            shown: blocks(text, "```text\n").iter().flat_map(|block| commands(block)).collect(),
            cure: blocks(text, "```sh\n").concat(),
        };
        assert!(books.insert(format!("Annulus{name}"), book).is_none(), "duplicate runbook for {name}");
    }
    books
}

/// Returns the contents of the code blocks that open with `mark`.
fn blocks<'a>(text: &'a str, mark: &str) -> Vec<&'a str> {
    text.split(mark).skip(1).map(|block| block.split("```").next().unwrap_or_default()).collect()
}

/// Splits a terminal transcript into commands and their output.
fn commands(block: &str) -> Vec<(String, String)> {
    let parts = format!("\n{block}");
    let command = |part: &str| part.split_once('\n').map(|(typed, output)| (typed.to_owned(), output.to_owned()));
    parts.split("\n$ ").skip(1).filter_map(command).collect()
}

/// Checks that `output` contains every word of `shown`. Ignores short words and words with digits, such as names,
/// addresses and times.
pub fn check_output(output: &str, shown: &str) -> Result<(), String> {
    let words = |text: &str| -> Vec<String> {
        let words = text.split(|symbol: char| symbol.is_whitespace() || "():;,\"'`".contains(symbol));
        let telling = |word: &&str| word.len() > 2 && !word.contains(|symbol: char| symbol.is_ascii_digit());
        words.filter(telling).map(|word| word.trim_end_matches('.').to_owned()).collect()
    };
    let said = words(output);
    match words(shown).into_iter().find(|word| !said.contains(word)) {
        Some(missing) => Err(format!("{missing:?} is missing")),
        None => Ok(()),
    }
}
