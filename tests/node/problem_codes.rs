//! The list of problem codes, and the table in the manual that is generated from it.

use std::fs;

use annulus::ProblemCode;
use annulus_testkit::root;

const TABLE_HEAD: &str = "| Code | Meaning | Remedy |\n|---|---|---|\n";

fn row(code: &ProblemCode) -> String {
    let readiness = match code.not_ready() {
        None => String::new(),
        Some("always") => " (`not_ready`)".to_owned(),
        Some(condition) => format!(" (`not_ready` {condition})"),
    };
    // The texts' links are relative to `docs/`.
    let texts = format!("{} | {}", code.explanation(), code.remedy()).replace("](", "](../");
    format!("| <a id=\"{code}\"></a>`{code}`{readiness} | {texts} |\n")
}

#[test]
fn the_manual_lists_every_code() {
    let path = root().join("docs/reference/problems.md");
    let page = fs::read_to_string(&path).unwrap();
    let (before, rest) = page.split_once(TABLE_HEAD).unwrap();
    let (_, after) = rest.split_once("\n\n").unwrap();
    let rows: String = ProblemCode::ALL.iter().map(row).collect();
    let expected = format!("{before}{TABLE_HEAD}{rows}\n{after}");
    if std::env::var_os("ANNULUS_WRITE_DOCS").is_some() {
        fs::write(&path, &expected).unwrap();
    }
    assert!(fs::read_to_string(&path).unwrap() == expected, "run with ANNULUS_WRITE_DOCS=1 to regenerate the table");
}

#[test]
fn codes_are_sorted_and_named_after_their_variants() {
    for pair in ProblemCode::ALL.windows(2) {
        assert!(pair[0].as_str() < pair[1].as_str(), "{} must come after {}", pair[0], pair[1]);
    }
    for &code in ProblemCode::ALL {
        assert_eq!(format!("{code:?}").to_lowercase(), code.as_str().replace('_', ""));
        assert_eq!(ProblemCode::from_name(code.as_str()), Some(code));
    }
    assert_eq!(ProblemCode::from_name("defined_by_the_application"), None);
}
