//! Renders dotted keys and their values as YAML.

use annulus_core::escape::{is_hidden, printable};

/// One line of output.
pub enum Line<'a> {
    /// A dotted key such as `rings[0].name`, its value as YAML, and a trailing comment.
    Key(&'a str, &'a str, &'a str),
    /// Like `Key`, but commented out. It must not be the first key of a list item.
    Inactive(&'a str, &'a str, &'a str),
    /// A section or list item, and a comment to place inside it.
    Comment(&'a str, &'a str),
}

/// Renders the lines as YAML. Lines of the same section must be adjacent.
pub fn yaml<'a>(lines: impl IntoIterator<Item = Line<'a>>) -> String {
    let mut out = String::new();
    let mut open: Vec<String> = Vec::new();
    for line in lines {
        let (Line::Key(path, ..) | Line::Inactive(path, ..) | Line::Comment(path, _)) = &line;
        let mut path: Vec<String> = path.replace('[', ".[").split('.').map(str::to_owned).collect();
        let name = if let Line::Comment(..) = line { String::new() } else { path.pop().unwrap_or_default() };
        path.retain(|part| !part.is_empty());
        let common = open.iter().zip(&path).take_while(|(a, b)| a == b).count();
        let mut dash = false;
        for (depth, section) in path.iter().enumerate().skip(common) {
            // An index such as `[0]` starts a list item. It gets no heading line; instead, the item's first key is
            // prefixed with a dash.
            dash = section.starts_with('[');
            if !dash {
                out.push_str(&format!("{}{section}:\n", "  ".repeat(depth)));
            }
        }
        let indent = "  ".repeat(path.len());
        match line {
            Line::Comment(_, text) => comment(&printable(text), &indent, &mut out),
            Line::Inactive(_, value, comment) => {
                out.push_str(&format!("{indent}# {name}: {}  # {}\n", escaped(value), printable(comment)));
            }
            Line::Key(_, value, comment) => {
                let lead = if dash { format!("{}- ", "  ".repeat(path.len() - 1)) } else { indent };
                let comment = if comment.is_empty() { String::new() } else { format!("  # {}", printable(comment)) };
                out.push_str(&format!("{lead}{name}: {}{comment}\n", escaped(value)));
            }
        }
        open = path;
    }
    out
}

/// Escapes the characters that a terminal would hide or interpret. They must be inside double quotes.
fn escaped(value: &str) -> String {
    let escape = |character: char| match u32::from(character) {
        _ if !is_hidden(character) => character.to_string(),
        code @ ..=0xffff => format!("\\u{code:04x}"),
        code => format!("\\U{code:08x}"),
    };
    value.chars().map(escape).collect()
}

/// Column at which comments wrap.
const WIDTH: usize = 110;

fn comment(text: &str, indent: &str, out: &mut String) {
    let mut line = String::new();
    let mut lead = "# ";
    for word in text.split(' ') {
        if !line.is_empty() && line.chars().count() + word.chars().count() >= WIDTH {
            out.push_str(&format!("{indent}{lead}{line}\n"));
            line = String::new();
            lead = "#   ";
        }
        line = if line.is_empty() { word.to_owned() } else { format!("{line} {word}") };
    }
    out.push_str(&format!("{indent}{lead}{line}\n"));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_comments_wrap() {
        let text = vec!["word"; 40].join(" ");
        let yaml = yaml([Line::Comment("a", &text)]);
        let lines: Vec<&str> = yaml.lines().collect();
        assert!(lines.len() == 3 && lines[1].starts_with("  # word") && lines[2].starts_with("  #   word"), "{yaml}");
    }

    #[test]
    fn keys_nest_under_sections_and_list_items_start_with_a_dash() {
        let lines = [
            Line::Comment("", "first"),
            Line::Key("a.b", "1", ""),
            Line::Key("a.c.d", "2", "why"),
            Line::Comment("a", "more"),
            Line::Key("rings[0].name", "x", ""),
            Line::Key("rings[0].key", "y", ""),
            Line::Comment("rings[0]", "that"),
            Line::Key("rings[1].name", "z", ""),
        ];
        let expected = "# first\na:\n  b: 1\n  c:\n    d: 2  # why\n  # more\nrings:\n  - name: x\n    key: y\n    # that\n  - name: z\n";
        assert_eq!(yaml(lines), expected);
    }
}
