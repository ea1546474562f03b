//! Splits a file of command-line arguments as a POSIX shell would, without expanding anything.

use std::mem::take;

/// Returns `true` if the word has the form `-name` or `--name`.
pub(super) fn is_flag(word: &str) -> bool {
    let name = word.strip_prefix("--").or_else(|| word.strip_prefix('-'));
    name.is_some_and(|name| name.starts_with(|c: char| c.is_ascii_alphabetic()))
}

/// Returns the arguments of a script's commands, starting at each command's first flag. Skips a command unless one of
/// its flags contains `.` or `=`, as in `-a.b` or `-a=b`.
pub(super) fn in_script(text: &str) -> Result<Vec<String>, String> {
    let has_setting = |words: &Vec<String>| words.iter().any(|word| is_flag(word) && word.contains(['.', '=']));
    let commands = commands(text)?.into_iter().filter(has_setting);
    Ok(commands.flat_map(|words| words.into_iter().skip_while(|word| !is_flag(word))).collect())
}

/// Returns the words of each command. A backslash continues a command on the next line.
pub(super) fn commands(text: &str) -> Result<Vec<Vec<String>>, String> {
    let text = text.replace("\r\n", "\n");
    let mut commands = Vec::new();
    let mut words = Vec::new();
    let mut word = None::<String>;
    let mut chars = text.chars().chain(['\n']).peekable();
    while let Some(c) = chars.next() {
        match c {
            '\\' => {
                if let Some(escaped) = chars.next().filter(|next| *next != '\n') {
                    word.get_or_insert_default().push(escaped);
                }
            }
            '#' if word.is_none() => while chars.next_if(|next| *next != '\n').is_some() {},
            '\'' | '"' => {
                let is_whole_word = word.is_none();
                let word = word.get_or_insert_default();
                loop {
                    match chars.next().ok_or_else(|| format!("a quote ({c}) is not closed"))? {
                        end if end == c => break,
                        '\\' if c == '"' => match chars.next_if(|next| "\"\\$`\n".contains(*next)) {
                            Some('\n') => {}
                            escaped => word.push(escaped.unwrap_or('\\')),
                        },
                        other => word.push(other),
                    }
                }
                // Skip a comma directly after a quoted word, because it separates the items of a JSON or HCL list.
                chars.next_if(|next| is_whole_word && *next == ',');
            }
            ' ' | '\t' => words.extend(word.take()),
            '\n' => {
                words.extend(word.take());
                commands.push(take(&mut words));
            }
            other => word.get_or_insert_default().push(other),
        }
    }
    words.extend(word);
    commands.push(words);
    Ok(commands)
}
