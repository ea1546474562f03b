//! The tutorial shows exactly the package `examples/wordcount`, and the guide to replicated data shows functions of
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
fn the_guide_to_replicated_data_shows_the_functions_of_its_example() {
    let unindented = |text: &str| text.lines().map(str::trim_start).collect::<Vec<_>>().join("\n");
    let read = |name| fs::read_to_string(root().join("examples/ingester/src").join(name)).unwrap();
    let source = unindented(&["replication.rs", "actor.rs"].map(read).concat());
    let mut functions = blocks("replication.md", "rust");
    functions.retain(|block| block.lines().next().unwrap().contains("fn "));
    assert!(functions.len() >= 6, "{functions:?}");
    for function in functions {
        assert!(source.contains(&unindented(&function)), "the example no longer has:\n{function}");
    }
}
