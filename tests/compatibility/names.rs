//! Checks the released routes, configuration keys, metrics, problem codes and Cargo features.

use std::fs;
use std::path::Path;

use annulus::Config;
use annulus_testkit::checks::entries::{Entry, entries, section};
use annulus_testkit::checks::releases::{Facts, assert_compatible};
use annulus_testkit::root;

fn read(path: &str) -> String {
    fs::read_to_string(root().join(path)).unwrap()
}

#[test]
fn released_routes_exist() {
    let mut facts = Facts::new();
    for route in annulus::internal::ROUTES {
        facts.extend(route.methods().split(", ").map(|method| format!("{method} {}", route.path)));
    }
    assert_compatible("routes", &facts);
}

#[test]
fn released_configuration_keys_keep_their_defaults_and_choices() {
    let file = tempfile::Builder::new().suffix(".yaml").tempfile().unwrap();
    let lists = "rings: [{ name: r }]\npartition_rings: [{ name: p, instance_ring: r, join: false }]";
    fs::write(file.path(), format!("node: {{ id: n, address: '127.0.0.1:1' }}\n{lists}")).unwrap();
    let loaded = Config::loader().file(file.path()).load().unwrap();
    let mut facts: Facts = loaded.rows().iter().map(|row| format!("{} = {}", row.key, row.value)).collect();
    // The reference is generated from the table that the loader uses, and each entry's type lists the choices.
    let reference = annulus::internal::configuration_reference();
    for entry in entries(&reference) {
        // The baselines name the keys of a list's items without the list.
        let key = entry.name.split_once("[].").map_or(entry.name, |(_, key)| key);
        facts.insert(format!("key {key}"));
        let choices = entry.fact("Type").unwrap().strip_prefix("one of ").into_iter().flat_map(|list| list.split(", "));
        facts.extend(choices.map(|choice| format!("key {key} accepts {choice}")));
    }
    assert_compatible("configuration", &facts);
}

#[test]
fn released_metrics_keep_their_types_and_labels() {
    // A unit test keeps this page equal to the tables from which `/metrics` is served.
    let page = read("docs/reference/metrics.md");
    let fact = |entry: Entry<'_>| {
        let mut labels: Vec<&str> = entry.names("Labels").collect();
        labels.sort_unstable();
        format!("{}{{{}}} {}", entry.name, labels.join(","), entry.fact("Type").unwrap())
    };
    assert_compatible("metrics", &entries(section(&page, "All metrics")).map(fact).collect());
}

/// Returns the Rust source below a folder, without its tests.
fn source(path: &Path) -> String {
    let name = path.file_name().unwrap().to_str().unwrap();
    if name.contains("tests") {
        String::new()
    } else if path.is_dir() {
        fs::read_dir(path).unwrap().map(|entry| source(&entry.unwrap().path())).collect()
    } else if name.ends_with(".rs") {
        fs::read_to_string(path).unwrap().split("#[cfg(test)]\nmod tests {").next().unwrap().to_owned()
    } else {
        String::new()
    }
}

#[test]
fn released_problem_codes_are_in_the_source_and_the_manual() {
    let source = ["src", "core/src", "cli/src"].map(|folder| source(&root().join(folder))).concat();
    let page = read("docs/reference/problems.md");
    let documented = entries(section(&page, "Problems")).map(|entry| entry.name);
    let codes = documented.filter(|code| source.contains(&format!("\"{code}\"")));
    assert_compatible("problems", &codes.map(str::to_owned).collect());
}

#[test]
fn released_features_exist() {
    let metadata = ["metadata", "--no-deps", "--offline", "--format-version", "1"];
    let output = std::process::Command::new(env!("CARGO")).args(metadata).current_dir(root()).output().unwrap();
    let metadata: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_compatible("features", &features(&metadata, "annulus"));
    assert_compatible("kubernetes-features", &features(&metadata, "annulus-kubernetes"));
}

fn features(metadata: &serde_json::Value, package: &str) -> Facts {
    let package = metadata["packages"].as_array().unwrap().iter().find(|it| it["name"] == package).unwrap();
    let features = package["features"].as_object().unwrap();
    let is_public = |name: &&str| features.contains_key(*name) && !name.starts_with('_');
    let mut facts = Facts::new();
    for name in features.keys().map(String::as_str).filter(is_public) {
        facts.insert(name.to_owned());
        let enabled = features[name].as_array().unwrap().iter().filter_map(serde_json::Value::as_str);
        facts.extend(enabled.filter(is_public).map(|other| format!("{name} enables {other}")));
    }
    facts
}
