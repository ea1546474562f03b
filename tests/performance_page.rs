//! The tables of `benches/README.md`, their headline figures in the summaries, and the script that writes both.

#![cfg(unix)]

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::{Command, Output};

use annulus_testkit::measure::samples::{Samples, digits};
use annulus_testkit::root;

const PAGE: &str = "benches/README.md";
const SUMMARIES: [&str; 2] = ["README.md", "docs/performance.md"];

/// The heading of the only section whose tables no benchmark prints.
const UNGENERATED: &str = "Memory of an agent\n";

fn read(top: &Path, path: &str) -> String {
    fs::read_to_string(top.join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

fn generated_sections() -> String {
    let page = read(root(), PAGE);
    page.split("\n## ").filter(|section| !section.starts_with(UNGENERATED)).collect()
}

/// Rounds the number at the start of a figure to two significant digits.
fn rounded(figure: &str) -> String {
    let (number, unit) = figure.split_at(figure.find(' ').unwrap_or(figure.len()));
    let Ok(number) = number.replace(',', "").parse::<f64>() else { return figure.to_owned() };
    format!("{}{unit}", format!("{number:.1e}").parse::<f64>().unwrap())
}

/// Returns the name and the content of each `<!-- KIND: NAME -->CONTENT<!-- /KIND -->`.
fn marked<'a>(text: &'a str, kind: &str) -> Vec<(&'a str, &'a str)> {
    let parse = |rest: &'a str| {
        let (name, rest) = rest.split_once(" -->").unwrap();
        (name, rest.split_once(&format!("<!-- /{kind} -->")).unwrap_or_else(|| panic!("{name} has no end marker")).0)
    };
    text.split(&format!("<!-- {kind}: ")).skip(1).map(parse).collect()
}

fn script(top: &Path, arguments: &[&str]) -> Output {
    Command::new("bash").arg(top.join("scripts/performance")).args(arguments).current_dir(top).output().unwrap()
}

/// Returns the source of a benchmark, which is one file or one folder.
fn benchmark_source(name: &str) -> String {
    match fs::read_dir(root().join("benches").join(name))
        .or_else(|_| fs::read_dir(root().join("cli/benches").join(name)))
    {
        Ok(files) => files.filter_map(|file| fs::read_to_string(file.unwrap().path()).ok()).collect(),
        Err(_) => read(root(), &format!("benches/{name}.rs")),
    }
}

#[test]
fn every_table_is_printed_by_the_benchmark_of_its_section() {
    let page = generated_sections();
    let list = String::from_utf8(script(root(), &["--list"]).stdout).unwrap();
    let tables = marked(&page, "table");
    assert!(tables.len() > 10, "only {} tables were found", tables.len());
    for (name, _) in &tables {
        let section = name.split('-').next();
        let line = list.lines().find(|line| line.split_whitespace().next() == section).expect(name);
        let benchmark = line.split_whitespace().nth(1).unwrap();
        assert!(benchmark_source(benchmark).contains(&format!("\"{name}\"")), "{benchmark} does not print {name}");
    }
    let rows = |text: &str| text.lines().filter(|line| line.starts_with('|')).count();
    assert_eq!(rows(&page), tables.iter().map(|(_, table)| rows(table)).sum::<usize>(), "a table has no markers");
}

#[test]
fn every_table_has_been_measured() {
    let page = generated_sections();
    let empty: Vec<_> = marked(&page, "table").into_iter().filter(|(_, table)| !table.contains("\n|")).collect();
    assert!(empty.is_empty(), "run scripts/performance for {empty:?}");
}

#[test]
fn the_summaries_have_the_headline_figures_of_the_page() {
    let page = generated_sections();
    let summaries = SUMMARIES.map(|path| read(root(), path)).concat();
    let mut headlines = BTreeMap::new();
    for (_, table) in marked(&page, "table") {
        for line in table.lines().filter_map(|line| line.strip_prefix("<!-- headline: ")?.strip_suffix(" -->")) {
            let (name, figure) = line.split_once(" = ").unwrap();
            let is_shown = [" |", " (", ", "].iter().any(|next| table.contains(&format!("| {figure}{next}")));
            assert!(is_shown, "the headline {name} is not in its table");
            headlines.insert(name, rounded(figure));
        }
    }
    let figures = marked(&summaries, "figure");
    assert!(!figures.is_empty());
    for (name, figure) in figures {
        assert_eq!(headlines.get(name).map(String::as_str), Some(figure), "{name}: run scripts/performance");
    }
}

#[test]
fn the_script_applies_a_section_completely_or_not_at_all() {
    let table = |name: &str, figure: &str| {
        format!("<!-- table: {name} -->\n<!-- headline: {name} = {figure} -->\n| {figure} |\n<!-- /table -->\n")
    };
    let page = |figure: &str| format!("A\n{}B\n{}{}", table("a", figure), table("ab", "0"), table("a-b", figure));
    let summary = |figure: &str| {
        format!("| <!-- figure: a -->{figure}<!-- /figure --> | <!-- figure: ab -->0<!-- /figure --> s |\n")
    };
    let top = tempfile::tempdir().unwrap();
    let top = top.path();
    for folder in ["scripts", "docs", "benches", "bin"] {
        fs::create_dir(top.join(folder)).unwrap();
    }
    fs::copy(root().join("scripts/performance"), top.join("scripts/performance")).unwrap();
    fs::write(top.join(PAGE), page("1 ns")).unwrap();
    for path in SUMMARIES {
        fs::write(top.join(path), summary("1 ns")).unwrap();
    }
    let apply = |output: &str| {
        fs::write(top.join("a.md"), output).unwrap();
        script(top, &["--apply", "--results", "."])
    };
    let assert_figure = |figure: &str| {
        assert_eq!(read(top, PAGE), page(figure));
        for path in SUMMARIES {
            assert_eq!(read(top, path), summary(&rounded(figure)));
        }
    };

    let complete = format!("progress\n{}{}", table("a", "2,610 µs"), table("a-b", "2,610 µs"));
    for (output, cause) in [
        (String::new(), "did not print the table a"),
        (table("a", "2,610 µs"), "did not print the table a-b"),
        (complete.trim_end_matches("<!-- /table -->\n").to_owned(), "did not print the table a-b"),
        (complete.replace("table: a-b", "incomplete table: a-b: Go is missing"), "Go is missing"),
        (format!("{complete}{}", table("a-c", "3")), "no markers for the table a-c"),
    ] {
        let done = apply(&output);
        assert!(!done.status.success() && String::from_utf8_lossy(&done.stderr).contains(cause), "{done:?}");
        assert_figure("1 ns");
    }

    // A benchmark that fails must not leave the output of an earlier run to be applied.
    fs::write(top.join("a.md"), &complete).unwrap();
    symlink("/bin/false", top.join("bin/a")).unwrap();
    assert!(!script(top, &["--executables", "bin", "--results", ".", "a"]).status.success());
    assert!(!script(top, &["--apply", "--results", "."]).status.success());
    assert_figure("1 ns");

    let done = apply(&complete);
    assert!(done.status.success(), "{done:?}");
    assert_figure("2,610 µs");
}

#[test]
fn samples_are_shown_as_their_median_and_range() {
    assert_eq!(Samples::from_iter([3.0, 1.0, 20.0]).plain(), "3.00 (1.00–20.0)");
    assert_eq!(Samples::from_iter([900.0, 1000.0, 2000.0, 4000.0]).time(), "1.50 µs (0.90–4.00)");
    assert_eq!(Samples::from_iter([2.0, f64::INFINITY, 1.0]).with_unit("s"), "2.00 s (1.00–∞)");
    assert_eq!(Samples::from_iter([5.0, 5.001]).plain(), "5.00");
    assert_eq!(Samples::default().plain(), "–");
    assert_eq!(Samples::from_iter([6.0]).ratio_to(&Samples::from_iter([1.0, 2.0, 9.0])), "3.00");
    assert_eq!([999.6, 24_000.0, 123_456.0, 1e6].map(digits), ["1,000", "24,000", "123,456", "1,000,000"]);
}
