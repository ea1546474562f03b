//! The tutorial shows exactly the package `examples/wordcount`, which is compiled and tested with the workspace.

use std::fs;

use annulus_testkit::root;

fn example_file(path: &str) -> String {
    fs::read_to_string(root().join("examples/wordcount").join(path)).unwrap()
}

/// Returns the tutorial's code blocks in one language.
fn blocks(language: &str) -> Vec<String> {
    let page = fs::read_to_string(root().join("docs/tutorial.md")).unwrap();
    let blocks = page.split("```").skip(1).step_by(2).filter(|block| block.starts_with(language));
    blocks.map(|block| block.split_once('\n').unwrap().1.to_owned()).collect()
}

#[test]
fn the_tutorial_shows_the_source_files_of_its_example() {
    assert_eq!(blocks("rust"), ["src/lib.rs", "src/main.rs", "tests/restart.rs"].map(example_file));
}

#[test]
fn the_tutorial_shows_the_dependencies_of_its_example() {
    let manifest = example_file("Cargo.toml");
    let dependencies = &manifest[manifest.find("[dependencies]").unwrap()..];
    assert_eq!(blocks("toml"), [dependencies.replace("workspace = true", r#"path = "../annulus""#)]);
}
