//! The tutorial shows exactly the package `examples/wordcount`, and the guide to replicated data shows tests of
//! `examples/ingester`. Both packages are compiled and tested with the workspace.

use std::fs;

use annulus_testkit::root;

fn example_file(path: &str) -> String {
    fs::read_to_string(root().join("examples/wordcount").join(path)).unwrap()
}

/// Returns a page's code blocks in one language.
fn blocks(page: &str, language: &str) -> Vec<String> {
    let page = fs::read_to_string(root().join("docs").join(page)).unwrap();
    let blocks = page.split("```").skip(1).step_by(2).filter(|block| block.starts_with(language));
    blocks.map(|block| block.split_once('\n').unwrap().1.to_owned()).collect()
}

#[test]
fn the_tutorial_shows_the_source_files_of_its_example() {
    assert_eq!(blocks("tutorial.md", "rust"), ["src/lib.rs", "src/main.rs", "tests/restart.rs"].map(example_file));
}

#[test]
fn the_tutorial_shows_the_dependencies_of_its_example() {
    let manifest = example_file("Cargo.toml");
    let dependencies = &manifest[manifest.find("[dependencies]").unwrap()..];
    assert_eq!(blocks("tutorial.md", "toml"), [dependencies.replace("workspace = true", r#"path = "../annulus""#)]);
}

#[test]
fn the_guide_to_replicated_data_shows_tested_code() {
    let source = fs::read_to_string(root().join("examples/ingester/tests/store/profiles.rs")).unwrap();
    let source = source.replace("pub(crate) ", "");
    let shown = blocks("replication.md", "rust");
    assert!(shown.len() >= 6, "{shown:?}");
    // Blank lines separate the items, and the guide leaves out some bodies.
    let shown = shown.join("\n").replace(" … }\n", "\n\n");
    for item in shown.split("\n\n") {
        assert!(source.contains(item), "the tests no longer have:\n{item}");
    }
}
