//! Checks that `results.md` and `README.md` in this directory match the interop tests.

use annulus_testkit::peers::matrix::{self, Peer, Scenario};

#[test]
fn matrix_page_has_results_for_exactly_the_tested_combinations() {
    if std::env::var_os("ANNULUS_WRITE_DOCS").is_some() {
        // Skip the check while the table is being regenerated.
        return;
    }
    let page = std::fs::read_to_string(matrix::page()).unwrap();
    let table = page.split_once(matrix::BEGIN).unwrap().1.split_once(matrix::END).unwrap().0;
    let rows: Vec<Vec<&str>> =
        table.lines().map(|line| line.trim_matches('|').split('|').map(str::trim).collect()).collect();
    let header = &rows[0];
    let rows = &rows[2..];
    assert_eq!(header.len(), 1 + Peer::ALL.len());
    for (column, peer) in header[1..].iter().zip(Peer::ALL) {
        assert!(column.starts_with(peer.title()) && !column.ends_with('?'), "{column}");
    }
    assert_eq!(rows.len(), Scenario::ALL.len());
    for (row, scenario) in rows.iter().zip(Scenario::ALL) {
        assert_eq!(row[0], scenario.title());
        for (cell, peer) in row[1..].iter().zip(Peer::ALL) {
            if scenario.peers().contains(&peer) {
                assert!(cell.parse::<f64>().is_ok(), "{peer:?}, {}: {cell}", scenario.title());
            } else {
                assert_eq!(*cell, "–", "{peer:?}, {}", scenario.title());
            }
        }
    }
}

#[test]
fn every_test_cited_for_an_upstream_scenario_exists() {
    let page = include_str!("README.md");
    let named: Vec<&str> = page.split('`').skip(1).step_by(2).filter(|code| code.contains("::")).collect();
    assert!(named.len() > 50, "{named:?}");
    for test in named {
        let (module, name) = test.rsplit_once("::").unwrap();
        let file = format!("{}.rs", module.trim_end_matches("::slow").replace("::", "/"));
        let found = ["tests", "core/src", "src"]
            .iter()
            .find_map(|folder| std::fs::read_to_string(annulus_testkit::root().join(folder).join(&file)).ok());
        assert!(found.is_some_and(|text| text.contains(&format!("fn {name}("))), "there is no {test}");
    }
}
