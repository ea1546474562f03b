//! Prints the lines of product in each part, so that growth is visible.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

const WITHOUT_FEATURES: &str = "the ring, gossip and migration";

/// The lines in each part.
type Lines = BTreeMap<String, usize>;

/// Adds the lines of a module and of its children, without their tests. A module behind a feature is a part of its own.
fn count(file: &Path, part: &str, lines: &mut Lines) {
    let text = fs::read_to_string(file).unwrap();
    let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap();
    *lines.entry(part.to_owned()).or_default() += code.lines().count();

    let is_root = file.ends_with("lib.rs") || file.ends_with("main.rs");
    let folder = if is_root { file.parent().unwrap().to_owned() } else { file.with_extension("") };
    let mut gate = "";
    for line in code.lines() {
        if line.starts_with("#[") {
            gate = line.strip_prefix("#[cfg(").unwrap_or(gate);
            continue;
        }
        if let Some(name) = module_name(line)
            && let Some(part) = part_behind(gate, part)
        {
            count(&folder.join(name).with_extension("rs"), &part, lines);
        }
        gate = "";
    }
}

fn module_name(line: &str) -> Option<&str> {
    let (visibility, name) = line.strip_suffix(';')?.split_once("mod ")?;
    (visibility.is_empty() || visibility.starts_with("pub")).then_some(name)
}

/// Returns the part of a module with this condition, or `None` if only tests compile it.
fn part_behind(gate: &str, parent: &str) -> Option<String> {
    match gate.split_once("feature = \"").and_then(|(_, rest)| rest.split('"').next()) {
        Some("test-support") => None,
        Some(feature) if !gate.starts_with("not(") => Some(format!("feature {feature}")),
        None if gate.contains("test") => None,
        _ => Some(parent.to_owned()),
    }
}

#[test]
fn lines_of_product() {
    let mut lines = Lines::new();
    for (root, part) in [
        ("core/src/lib.rs", WITHOUT_FEATURES),
        ("src/lib.rs", WITHOUT_FEATURES),
        ("cli/src/main.rs", "the command"),
        ("dskit/src/lib.rs", "the command's tools for dskit"),
        ("kubernetes/src/lib.rs", "leases in Kubernetes"),
    ] {
        count(&annulus_testkit::root().join(root), part, &mut lines);
    }
    for (part, count) in &lines {
        println!("{count:>7}  {part}");
    }
    println!("{:>7}  in all", lines.values().sum::<usize>());

    for feature in ["sharding", "rows", "pages", "testing"] {
        assert!(lines.contains_key(&format!("feature {feature}")), "no module is behind the feature {feature}");
    }
}
