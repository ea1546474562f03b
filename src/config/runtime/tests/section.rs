//! Tests of parsing the `multi_kv_config` section of one file.

use super::*;

#[test]
fn the_section_of_mimir_and_loki_is_read() {
    for (text, mirror, primary) in [
        ("multi_kv_config: { mirror_enabled: true, primary: memberlist }", Some(true), Some("memberlist")),
        ("multi_kv_config:\n  mirror_enabled: false\n", Some(false), None),
        ("multi_kv_config:\n  primary: consul\n", None, Some("consul")),
        ("multi_kv_config: {primary: '', mirror_enabled: }", None, None),
        ("multi_kv_config:", None, None),
        ("multi_kv_config: {}", None, None),
        ("", None, None),
        ("# nothing yet\n", None, None),
        ("\u{feff}multi_kv_config: {primary: etcd}", None, Some("etcd")),
        ("{\n\t\"multi_kv_config\": {\"primary\": \"inmemory\"}\n}", None, Some("inmemory")),
        (
            "overrides:\n  t1: {ingestion_rate: 5, x: [a, {b: c}]}\nmulti_kv_config: {mirror_enabled: true}\n",
            Some(true),
            None,
        ),
        ("x: &p memberlist\nmulti_kv_config: {primary: *p}\n", None, Some("memberlist")),
    ] {
        assert_eq!(parse(text).unwrap(), config(mirror, primary), "{text}");
    }
}

#[test]
fn a_mistake_in_the_section_is_an_error_that_names_the_key() {
    for (text, key) in [
        ("multi_kv_config: {mirror_enable: true}", "multi_kv_config.mirror_enable"),
        ("multi_kv_config: {secondary: consul}", "multi_kv_config.secondary"),
        ("multi_kv_config: {<<: {primry: consul}}", "multi_kv_config.primry"),
    ] {
        assert!(matches!(parse(text), Err(RuntimeError::UnknownKey { key: k, .. }) if k == key), "{text}");
    }
    for (text, key) in [
        ("multi_kv_config: 5", "multi_kv_config"),
        ("multi_kv_config: [mirror_enabled]", "multi_kv_config"),
        ("multi_kv_config: {mirror_enabled: 'true'}", "multi_kv_config.mirror_enabled"),
        ("multi_kv_config: {mirror_enabled: maybe}", "multi_kv_config.mirror_enabled"),
        ("multi_kv_config: {mirror_enabled: 1}", "multi_kv_config.mirror_enabled"),
        ("multi_kv_config: {primary: [consul]}", "multi_kv_config.primary"),
        ("multi_kv_config: {primary: 1}", "multi_kv_config.primary"),
    ] {
        assert!(matches!(parse(text), Err(RuntimeError::WrongType { key: k, .. }) if k == key), "{text}");
    }
    for name in ["memberlst", "Memberlist", "multi", " consul", "consul "] {
        let text = format!("multi_kv_config: {{primary: '{name}'}}");
        assert!(matches!(parse(&text), Err(RuntimeError::UnknownStore { name: n, .. }) if n == name), "{text}");
    }
}

#[test]
fn truncated_file_fails_or_yields_a_subset_but_never_a_different_value() {
    let whole = "multi_kv_config:\n  mirror_enabled: true\n  primary: memberlist\n";
    for cut in 0..whole.len() {
        if let Ok(config) = parse(whole.get(..cut).unwrap()) {
            let section = config.multi_kv_config;
            assert!(section.mirror_enabled != Some(false), "{cut}");
            assert!(section.primary.is_none_or(|primary| primary == StoreName::MEMBERLIST), "{cut}");
        }
    }
    for text in [
        "mult",
        "multi_kv_config:\n  prim",
        "multi_kv_config: {primary: memberlist",
        "multi_kv_config:\n  primary: member",
    ] {
        assert!(parse(text).is_err(), "{text}");
    }
    for text in ["multi_kv_config:\n\tprimary: consul\n", "multi_kv_config: {}\nmulti_kv_config: {}\n"] {
        assert!(matches!(parse(text), Err(RuntimeError::Syntax { .. })), "{text}");
    }
}

#[test]
fn a_bomb_of_aliases_in_another_section_does_no_harm() {
    let mut bomb = "a0: &a0 [x, x, x, x, x, x, x, x, x, x]\np: &p memberlist\n".to_owned();
    for level in 1..40 {
        bomb.push_str(&format!("a{level}: &a{level} [{}]\n", vec![format!("*a{}", level - 1); 10].join(", ")));
    }
    assert_eq!(parse(&format!("{bomb}multi_kv_config: {{primary: consul}}\n")).unwrap(), config(None, Some("consul")));
    // An alias in the section resolves even though the file's other aliases would expand exponentially, because aliases
    // are followed and never copied.
    let ours = parse(&format!("{bomb}multi_kv_config: {{primary: *p}}\n"));
    assert_eq!(ours.unwrap(), config(None, Some("memberlist")));
    let list = parse(&format!("{bomb}multi_kv_config: {{primary: *a39}}\n"));
    assert!(matches!(list, Err(RuntimeError::WrongType { .. })));
}

#[test]
fn unrelated_sections_are_ignored_whatever_they_contain() {
    let ours = "multi_kv_config: {mirror_enabled: true, primary: memberlist}\n";
    let deep_block: String = (0..2000).map(|depth| format!("{}a:\n", " ".repeat(depth))).collect();
    for other in [
        "overrides: {~: {a: 1}}\n",
        "overrides: {1: a, 2.5: b, true: c, null: d}\n",
        "? [a, list]\n: as a key\n",
        "? {a: map}\n: as a key\n",
        "overrides: {[a, b]: 1, {c: d}: 2}\n",
        "overrides: {a: 1, a: 2}\n",
        "overrides: {}\noverrides: {}\n",
        "tagged: !env X\nmore: !!binary aGk=\nset: !!set {a, b}\n",
        "base: &b {x: 1}\nuse: {<<: *b, y: 2}\nlist: [*b, *b]\n",
        "<<: &defaults {limits: {a: 1}}\n",
        "big: 123456789012345678901234567890\nnan: .nan\ndate: 2026-01-01\n",
        "text: |\n  multi_kv_config: {primary: consul}\nfolded: >\n  a\n  b\n",
        "nested: {multi_kv_config: {primary: consul, nonsense: 1}}\n",
        "&anchored key: 1\n? *anchored\n: 2\n",
        &format!("indented:\n{}deep: 1\n", " ".repeat(400)),
        &format!("flow: {}{}\n", "[".repeat(200), "]".repeat(200)),
        &deep_block,
    ] {
        for text in [format!("{ours}{other}"), format!("{other}{ours}")] {
            assert_eq!(parse(&text), Ok(config(Some(true), Some("memberlist"))), "{text:.200}");
        }
        // Without the section, the other program's content is still valid and sets nothing.
        assert_eq!(parse(other), Ok(RuntimeConfig::default()), "{other:.200}");
    }
    // The section is also found if another YAML document precedes or follows it.
    for other in ["a: 1\n", "- a\n- b\n", "just text\n", "overrides: {~: 1}\n", ""] {
        for text in [format!("{ours}---\n{other}"), format!("---\n{other}---\n{ours}...\n")] {
            assert_eq!(parse(&text), Ok(config(Some(true), Some("memberlist"))), "{text}");
        }
    }
    // JSON that is not valid YAML.
    let json = "{\n\t\"a\": 1e999, \"a\": [[[]]], \"multi_kv_config\": {\"primary\": \"consul\"}\n}";
    assert_eq!(parse(json), Ok(config(None, Some("consul"))));
    let deep =
        format!("{{\"a\": {}{}, \"multi_kv_config\": {{\"primary\": \"etcd\"}}}}", "[".repeat(5000), "]".repeat(5000));
    assert_eq!(parse(&deep), Ok(config(None, Some("etcd"))));
}

#[test]
fn our_section_may_refer_to_anchors_and_is_strict_about_the_rest() {
    for text in [
        "m: &m {primary: consul}\nmulti_kv_config: *m\n",
        "k: &k multi_kv_config\n*k : {primary: consul}\n",
        "k: &k primary\nv: &v consul\nmulti_kv_config: {*k : *v}\n",
        "a: &a {b: &b consul}\nmulti_kv_config: {primary: *b}\n",
        "multi_kv_config: !!map {primary: !!str consul}\n",
        "'multi_kv_config': {\"primary\": 'consul'}\n",
        "multi_kv_config: {primary: consul}\n<<: {multi_kv_config: {primary: etcd}}\n",
    ] {
        assert_eq!(parse(text), Ok(config(None, Some("consul"))), "{text}");
    }
    for text in [
        "multi_kv_config: {primary: !env PRIMARY}\n",
        "multi_kv_config: !include other.yaml\n",
        "multi_kv_config: !ours {primary: consul}\n",
        "multi_kv_config: {mirror_enabled: !!str true}\n",
    ] {
        assert!(matches!(parse(text), Err(RuntimeError::WrongType { .. })), "{text}: {:?}", parse(text));
    }
    for text in [
        "multi_kv_config: {}\n---\nmulti_kv_config: {}\n",
        "multi_kv_config: {primary: consul, primary: consul}\n",
        "multi_kv_config: {mirror_enabled: true}\nk: &k multi_kv_config\n*k : {}\n",
        "{\"multi_kv_config\": {}, \"multi_kv_config\": {}}",
    ] {
        assert!(matches!(parse(text), Err(RuntimeError::Syntax { .. })), "{text}: {:?}", parse(text));
    }
    let error = parse("multi_kv_config: {primary: '${PRIMARY}'}\n").unwrap_err().to_string();
    assert!(error.contains("variables are not expanded"), "{error}");
}

#[test]
fn file_that_is_not_a_valid_mapping_is_rejected() {
    for text in [
        "just text",
        "- a\n- b\n",
        "5",
        "a: [\n",
        "a: 'b\n",
        "}",
        "a: b: c\n",
        "\u{0}",
        "--- text\n--- {a: 1}\n",
        "a: *nowhere\n",
    ] {
        assert!(matches!(parse(text), Err(RuntimeError::Syntax { .. })), "{text:?}: {:?}", parse(text));
    }
    // Extremely nested input may be accepted or rejected, but must not overflow the stack.
    for text in [
        "- ".repeat(500_000),
        "? ".repeat(500_000),
        "[".repeat(500_000),
        "{a: ".repeat(200_000),
        "&a [".repeat(200_000),
    ] {
        let _ = parse(&text);
    }
}
