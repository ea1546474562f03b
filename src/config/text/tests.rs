#![allow(clippy::unwrap_used)]
//! Tests of the parser's limits, each with an input that would be harmful without the limit.

use super::*;

fn parse(bytes: &[u8], format: FileFormat) -> Result<TopLevel, String> {
    super::parse(&decode(bytes)?, format, &mut Vec::new())
}

fn yaml(text: &str) -> Result<TopLevel, String> {
    parse(text.as_bytes(), FileFormat::Yaml)
}

/// The "billion laughs": each line repeats the one before ten times.
fn bomb(levels: usize) -> String {
    let mut text = "a0: &a0 [x, x, x, x, x, x, x, x, x, x]\n".to_owned();
    for level in 1..=levels {
        let aliases = vec![format!("*a{}", level - 1); 10].join(", ");
        text.push_str(&format!("a{level}: &a{level} [{aliases}]\n"));
    }
    text
}

#[test]
fn aliases_are_followed_while_they_stay_small() {
    let table = yaml("base: &b { x: 1 }\nother: *b\n# *stars* & co in a comment\n").unwrap();
    assert_eq!(table.get("base"), table.get("other"));
}

#[test]
fn merge_keys_have_lower_priority_than_explicit_keys() {
    let same = |merged: &str, plain: &str| assert_eq!(yaml(merged).unwrap().get("c"), yaml(plain).unwrap().get("c"));
    same("a: &a {x: 1, y: 1}\nc: {<<: *a, y: 2}\n", "c: {x: 1, y: 2}");
    same("a: &a {x: 1}\nb: &b {x: 2, y: 2}\nc:\n  <<: [*a, *b]\n  z: 3\n", "c: {x: 1, y: 2, z: 3}");
    same("a: &a {x: 1}\nb: &b {<<: *a, y: 2}\nc: [{<<: *b}]\n", "c: [{x: 1, y: 2}]");
    for wrong in ["c: {<<: 1}", "c: {<<: [{a: 1}, 2]}"] {
        assert!(yaml(wrong).unwrap_err().contains("merge key"), "{wrong}");
    }
    // In other formats, `<<` is an ordinary key.
    assert!(parse(br#"{"<<": 1}"#, FileFormat::Json).unwrap().contains_key("<<"));
}

#[test]
fn an_alias_bomb_is_refused() {
    let error = yaml(&bomb(30)).unwrap_err();
    assert!(error.contains("aliases"), "{error}");
}

#[test]
fn deep_nesting_is_an_error_and_no_stack_overflow() {
    let cases = [
        "- ".repeat(500_000),
        "? ".repeat(500_000),
        "-\t".repeat(500_000),
        "[".repeat(500_000),
        "{a: ".repeat(200_000),
        format!("a: {}{}", "[".repeat(250), "]".repeat(250)),
        (0..1400).map(|depth| format!("{}a:\n", " ".repeat(depth))).collect(),
        (0..200).map(|depth| format!("{}-\n", " ".repeat(depth))).collect(),
        "- ".repeat(120),
    ];
    for text in cases {
        for format in [FileFormat::Yaml, FileFormat::Json, FileFormat::Toml] {
            assert!(parse(text.as_bytes(), format).is_err(), "{}", text.get(..20).unwrap());
        }
    }
    let toml = [format!("a{} = 1", ".a".repeat(400_000)), format!("[a{}]", ".a".repeat(400)), "a=[".repeat(100_000)];
    for text in toml {
        assert!(parse(text.as_bytes(), FileFormat::Toml).is_err());
    }
}

#[test]
fn nesting_up_to_the_limit_is_fine() {
    let text: String = (0..MAX_DEPTH).map(|depth| format!("{}a:\n", " ".repeat(depth))).collect();
    assert!(yaml(&text).is_ok());
    assert!(yaml(&format!("{text}{}b: 1\n", " ".repeat(MAX_DEPTH))).is_err());
}

#[test]
fn two_documents_tabs_and_scalars_at_the_top_are_errors() {
    assert!(yaml("a: 1\n---\nb: 2\n").unwrap_err().contains("documents"));
    assert!(yaml("a:\n\tb: 1\n").is_err());
    assert!(yaml("just text").is_err());
    assert!(yaml("a: 1\n\0").unwrap_err().contains("line 2"));
    assert!(yaml("- a\n- b\n").is_err());
    assert!(parse(b"a: \xff", FileFormat::Yaml).unwrap_err().contains("UTF-8"));
}

#[test]
fn an_empty_document_is_an_empty_table() {
    for text in ["", "\u{feff}", "# only a comment\n", "---\n", "---\n# c\n...\n", "{}"] {
        assert_eq!(yaml(text).unwrap(), TopLevel::new(), "{text:?}");
    }
}

#[test]
fn a_byte_order_mark_is_skipped() {
    assert!(yaml("\u{feff}a: 1\n").unwrap().contains_key("a"));
}

#[test]
fn an_error_does_not_show_the_line_that_it_is_about() {
    let error = parse(b"a = 1\ntoken = hunter2\n", FileFormat::Toml).unwrap_err();
    assert!(error.contains("line 2") && !error.contains("hunter2") && !error.contains('\n'), "{error}");
}
