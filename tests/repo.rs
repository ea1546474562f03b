//! Enforces the module layering inside `annulus-core` and `annulus`, which Cargo cannot check.
//!
//! `docs/architecture.md` has the diagram. A module may import only modules to its right:
//!
//! ```text
//! http → node → actors → { transport, stores } ┊ guide → migration → { swim, claims, ring → kv } → wire → clock
//! ```
//!
//! The core's `Cargo.toml` keeps it free of an async runtime. `core/clippy.toml` forbids it to read clocks, start
//! threads or generate random numbers.

mod size;

use std::fs;
use std::path::{Path, PathBuf};

use proc_macro2::{Delimiter, TokenStream, TokenTree};

/// A top-level module and the other modules that it may import. Imports within a module are always allowed.
type Module = (&'static str, &'static [&'static str]);

/// Each crate's directory and its top-level modules.
const MAY_IMPORT: &[(&str, &[Module])] = &[
    (
        "core/src",
        &[
            ("lib", &["clock", "wire", "swim", "kv", "ring", "migration", "guide"]),
            ("backoff", &[]),
            ("certificate_advice", &[]),
            ("clock", &[]),
            ("cold", &[]),
            ("escape", &[]),
            ("hash", &[]),
            ("names", &[]),
            ("rate", &[]),
            ("plural", &[]),
            ("prefetch", &[]),
            ("shared_map", &[]),
            ("text", &[]),
            ("wording", &[]),
            ("payload", &[]),
            ("rows_status", &[]),
            ("claims", &["kv", "clock"]),
            ("test_support", &["rows", "payload", "sharding", "swim", "kv", "ring", "wire", "clock"]),
            ("wire", &["clock"]),
            ("swim", &["wire", "clock", "hash"]),
            ("kv", &["wire", "clock"]),
            ("ring", &["kv", "wire", "clock"]),
            ("sharding", &["claims", "payload", "ring", "kv", "clock"]),
            ("rows", &["rows_status", "payload", "ring", "clock"]),
            ("migration", &["swim", "claims", "kv", "ring", "wire", "clock", "hash"]),
            ("guide", &["migration", "swim", "ring", "wire", "kv", "clock"]),
        ],
    ),
    (
        "src",
        &[
            (
                "lib",
                &[
                    "env",
                    "histogram",
                    "config",
                    "transport",
                    "stores",
                    "actors",
                    "node",
                    "http",
                    "routing",
                    "testing",
                    "tls",
                    CORE,
                ],
            ),
            ("env", &["kv", "clock"]),
            ("histogram", &[]),
            ("internal", &["actors", "config", "connector", "env", "http", "node", "stores", "tls", "transport", CORE]),
            ("manual", &[]),
            ("task", &[]),
            ("text_file", &[]),
            // Plain data, which other modules convert to their own types.
            ("config", &[CORE]),
            ("tls", &["env"]),
            ("connector", &["tls", CORE]),
            ("transport", &["clock"]),
            ("stores", &["env", "histogram", "config", "tls", "connector", CORE]),
            ("actors", &["transport", "stores", "env", "histogram", "config", "tls", CORE]),
            ("node", &["actors", "transport", "stores", "env", "histogram", "config", CORE]),
            ("sharding", &["node", "actors", "stores", "env", "config", CORE]),
            ("instances", &["node", "actors"]),
            ("rows", &["instances", "node", "actors", "config", CORE]),
            ("routing", &["node", "env", "sharding", "actors", "connector", "tls", CORE]),
            ("testing", &["node", "transport", "stores", "env", "config", CORE]),
            ("http", &["node", "sharding", "actors", "transport", "stores", "env", "config", "tls", "connector", CORE]),
        ],
    ),
];

/// Utilities that every module may import.
const TOOLS: &[&str] = &[
    "backoff",
    "certificate_advice",
    "cold",
    "escape",
    "hash",
    "manual",
    "names",
    "plural",
    "prefetch",
    "rate",
    "shared_map",
    "task",
    "test_support",
    "text",
    "text_file",
    "wording",
];

/// All of `annulus-core`.
const CORE: &str = "core";
const CORE_MODULES: &[&str] = &[
    "clock",
    "wire",
    "swim",
    "kv",
    "ring",
    "migration",
    "guide",
    "sharding",
    "rows",
    "rows_status",
    "claims",
    "payload",
];

#[test]
fn modules_import_only_from_lower_layers() {
    let mut faults = Vec::new();
    let mut imports = 0;
    for (folder, layers) in MAY_IMPORT {
        let root = annulus_testkit::root().join(folder);
        let mut files = Vec::new();
        collect(&root, &mut files);
        for file in files {
            let path = file.strip_prefix(&root).unwrap().to_str().unwrap().replace('\\', "/");
            let (count, wrong) = check(layers, &path, &fs::read_to_string(&file).unwrap());
            imports += count;
            faults.extend(wrong.into_iter().map(|fault| format!("{folder}/{fault}")));
        }
    }
    assert!(imports > 400, "only {imports} imports were found: the import scanner is probably broken");
    assert!(faults.is_empty(), "{} imports violate the layering:\n{}", faults.len(), faults.join("\n"));
}

/// The modules of `core/src/kv` below the gossip store, from the bottom. Each may import only those before it.
const KV_LAYERS: &[&str] = &[
    "pair",
    "snappy",
    "panic_guard",
    "value",
    "laws",
    "admission",
    "heartbeat_tracker",
    "codec",
    "undecodable",
    "encoding",
    "json",
    "types",
    "cbor",
    "raw",
    "beacons",
    "cas",
    "confirmation",
    "store",
    "local_cas",
    "placeholder",
    "client",
    "backup",
];

#[test]
fn the_modules_of_kv_import_in_one_direction() {
    let root = annulus_testkit::root().join("core/src/kv");
    let mut files = Vec::new();
    collect(&root, &mut files);
    let mut faults = Vec::new();
    for file in files.iter().filter(|file| !file.ends_with("tests.rs")) {
        let path = file.strip_prefix(&root).unwrap().to_str().unwrap().replace('\\', "/");
        faults.extend(check_kv(&path, &fs::read_to_string(file).unwrap()));
    }
    assert_eq!(faults, Vec::<String>::new());
}

/// Returns the forbidden imports of a file in `core/src/kv`, outside its tests. An import through the re-exports in
/// `kv.rs` is forbidden too, because it would hide its layer.
fn check_kv(path: &str, text: &str) -> Vec<String> {
    let module = path.split(['/', '.']).next().unwrap();
    if module == "gossip" {
        return Vec::new();
    }
    let Some(level) = KV_LAYERS.iter().position(|layer| *layer == module) else {
        return vec![format!("{path}: the module `{module}` is not in KV_LAYERS")];
    };
    let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap();
    let depth = path.split('/').count();
    let mut used = Vec::new();
    names_after(&[&["crate", "kv"], &vec!["super"; depth]], code.parse().unwrap(), &mut used);
    used.retain(|(_, name)| !KV_LAYERS[..=level].contains(&name.as_str()));
    used.iter().map(|(_, name)| format!("{path} must not import `{name}`")).collect()
}

#[test]
fn kv_check_detects_every_form_of_upward_import() {
    for text in [
        "use crate::kv::store::Entry;",
        "use super::super::{value::Value, store};",
        "fn f() { crate::kv::store::open(); }",
    ] {
        assert_eq!(check_kv("codec/scope.rs", text), ["codec/scope.rs must not import `store`"], "{text}");
    }
    assert_eq!(check_kv("codec.rs", "use super::Value;"), ["codec.rs must not import `Value`"]);
    assert_eq!(check_kv("codec/scope.rs", "use super::Codec; pub(in crate::kv) fn f() {}"), Vec::<String>::new());
    assert!(check_kv("cellar.rs", "")[0].contains("`cellar` is not in KV_LAYERS"));
}

/// The folders of the gossip store, from the bottom. Each may import only those before it.
const GOSSIP_LAYERS: [&str; 6] = ["state", "merge", "spread", "repair", "durability", "transfer"];

/// The folders of the multi store, in the same order.
const MIGRATION_LAYERS: [&str; 7] = ["model", "shared", "machines", "gates", "status", "core", "procedures"];

#[test]
fn the_folders_of_the_gossip_store_import_in_one_direction() {
    let root = annulus_testkit::root().join("core/src/kv/gossip");
    for (level, layer) in GOSSIP_LAYERS.into_iter().enumerate() {
        for file in files_of(&root, layer) {
            let text = fs::read_to_string(&file).unwrap();
            for import in text.lines().filter(|line| line.starts_with("use crate::") || line.starts_with("use super::"))
            {
                let names_it = |higher: &&&str| import.contains(&format!("::{higher}::"));
                assert_eq!(GOSSIP_LAYERS[level + 1..].iter().find(names_it), None, "{}: {import}", file.display());
            }
        }
    }
}

#[test]
fn the_folders_of_the_migration_import_in_one_direction() {
    let imports = check_order("core/src", "migration", &MIGRATION_LAYERS);
    assert!(imports > 100, "only {imports} imports were found: the import scanner is probably broken");
}

#[test]
fn the_folders_of_replicated_rows_import_in_one_direction() {
    let imports = check_order("core/src", "rows", &["model", "store", "decisions", "procedures"]);
    assert!(imports > 30, "only {imports} imports were found: the import scanner is probably broken");
}

/// The modules of `core/src/guide`, from the bottom. Each may import only those before it.
const GUIDE_LAYERS: &[&str] = &[
    "summary",
    "progress",
    "participants",
    "placeholders",
    "epoch",
    "chain",
    "follower",
    "gates",
    "ack",
    "waits",
    "last_check",
    "verdict",
    "advance",
    "leader",
    "coordinator",
];

#[test]
fn the_modules_of_the_guide_import_in_one_direction() {
    let imports = check_order("core/src", "guide", GUIDE_LAYERS);
    assert!(imports > 30, "only {imports} imports were found: the import scanner is probably broken");
}

/// The modules of `src/actors`, from the bottom. Each may import only those before it.
const ACTOR_LAYERS: &[&str] = &[
    "slice",
    "downcast",
    "protocol",
    "diagnostics",
    "supervision",
    "config_watcher",
    "disk",
    "membership",
    "transport",
    "gossip",
    "migration",
    "ring",
    "coordinator",
    "messages",
    "pump",
    "instances",
    "heartbeat",
    "sharding",
    "rows",
    "system",
];

#[test]
fn the_actors_import_in_one_direction() {
    let imports = check_order("src", "actors", ACTOR_LAYERS);
    assert!(imports > 300, "only {imports} imports were found: the import scanner is probably broken");
}

/// Checks that each of the `layers` of a module in `source` imports only those before it, and returns the number of
/// imports. An import through the module's re-exports fails too, because it would hide its layer.
fn check_order(source: &str, module: &str, layers: &[&str]) -> usize {
    let root = annulus_testkit::root().join(source).join(module);
    let parent = fs::read_to_string(root.with_extension("rs")).unwrap();
    let mut imports = 0;
    for (level, layer) in layers.iter().enumerate() {
        for file in files_of(&root, layer).into_iter().filter(|file| !file.ends_with("tests.rs")) {
            let depth = file.strip_prefix(&root).unwrap().components().count();
            let ways_to_root = [format!("crate::{module}::"), "super::".repeat(depth)];
            for line in fs::read_to_string(&file).unwrap().lines() {
                let Some((_, path)) = line.split_once("use ").filter(|_| !line.starts_with([' ', '/'])) else {
                    continue;
                };
                let Some(path) = ways_to_root.iter().find_map(|way| path.strip_prefix(way)) else { continue };
                let folder = path.split("::").next().unwrap();
                let is_defined_in_parent = parent.contains(&format!("pub enum {} {{", folder.trim_end_matches(';')));
                assert!(is_defined_in_parent || layers[..=level].contains(&folder), "{}: {line}", file.display());
                imports += 1;
            }
        }
    }
    imports
}

/// Returns the file of a module in `root`, and those of its children.
fn files_of(root: &Path, module: &str) -> Vec<PathBuf> {
    let mut files = vec![root.join(module).with_extension("rs")];
    if root.join(module).is_dir() {
        collect(&root.join(module), &mut files);
    }
    files
}

fn collect(folder: &Path, into: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            collect(&path, into);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            into.push(path);
        }
    }
}

/// Returns how many modules of its own crate and of the core a file uses, and the forbidden ones among them.
fn check(layers: &[Module], path: &str, text: &str) -> (usize, Vec<String>) {
    let module = path.split(['/', '.']).next().unwrap();
    let Some((_, allowed)) = layers.iter().find(|(name, _)| *name == module) else {
        return (0, vec![format!("{path}: the module `{module}` is not in the table of who may import whom")]);
    };
    let mut used = Vec::new();
    names_after(&[&["crate"], &["annulus_core"]], text.parse().unwrap(), &mut used);
    let may = |name: &str| {
        name == module
            || TOOLS.contains(&name)
            || allowed.contains(&name)
            || (allowed.contains(&CORE) && CORE_MODULES.contains(&name))
    };
    let wrong = used.iter().filter(|(_, name)| !may(name));
    let faults = wrong.map(|(line, name)| format!("{path}:{line}: `{module}` must not import `{name}`")).collect();
    (used.len(), faults)
}

/// Collects the name after each of the paths in `roots`, including each branch of `root::{…}`. Ignores comments and
/// strings.
fn names_after(roots: &[&[&str]], tokens: TokenStream, found: &mut Vec<(usize, String)>) {
    let tokens: Vec<TokenTree> = tokens.into_iter().collect();
    for (index, token) in tokens.iter().enumerate() {
        if let TokenTree::Group(group) = token {
            names_after(roots, group.stream(), found);
        }
        let Some(rest) = roots.iter().find_map(|root| strip_path(&tokens[index..], root)) else { continue };
        let line = token.span().start().line;
        match rest.first() {
            Some(TokenTree::Group(tree)) if tree.delimiter() == Delimiter::Brace => {
                let branches: Vec<TokenTree> = tree.stream().into_iter().collect();
                let branches =
                    branches.split(|token| matches!(token, TokenTree::Punct(comma) if comma.as_char() == ','));
                found.extend(branches.filter_map(|branch| Some((line, branch.first()?.to_string()))));
            }
            Some(name) => found.push((line, name.to_string())),
            None => {}
        }
    }
}

/// Returns the tokens after `path` and its final `::`, if they start with that path.
fn strip_path<'a>(tokens: &'a [TokenTree], path: &[&str]) -> Option<&'a [TokenTree]> {
    path.iter().try_fold(tokens, |rest, segment| match rest {
        [TokenTree::Ident(name), TokenTree::Punct(first), TokenTree::Punct(second), rest @ ..] => {
            (name == segment && first.as_char() == ':' && second.as_char() == ':').then_some(rest)
        }
        _ => None,
    })
}

#[test]
fn layering_check_detects_every_form_of_upward_import() {
    let (_, core) = MAY_IMPORT[0];
    for text in [
        "use crate::migration::Flip;",
        "use crate::{clock::Now, migration::{self, Flip}};",
        "pub use crate::migration as hidden;",
        "fn f() { crate::migration::start(); }",
        "macro_rules! m { () => { $crate::migration::start() } }",
        "/* a /* nested */ comment */ use crate::migration::*;",
    ] {
        let (_, faults) = check(core, "swim/probe.rs", text);
        assert_eq!(faults, ["swim/probe.rs:1: `swim` must not import `migration`"], "{text}");
    }
    for text in [
        "//! See [`crate::migration`].\n/* use crate::migration; */ const S: &str = \"use crate::migration;\";",
        "use super::migration::Flip; use crate::swim::member; use crate::wire::Message; pub(crate) fn f() {}",
    ] {
        assert_eq!(check(core, "swim/probe.rs", text).1, Vec::<String>::new(), "{text}");
    }
    assert!(check(core, "cellar/mod.rs", "").1[0].contains("`cellar` is not in the table"));
}

/// A test file that no `mod` line or `[[test]]` section names would never run.
#[test]
fn every_test_file_belongs_to_a_test_binary() {
    let root = annulus_testkit::root();
    let manifest = fs::read_to_string(root.join("tests/Cargo.toml")).unwrap();
    for main in ["tests/library.rs", "cli/tests/command/main.rs", "cli/tests/deploy/main.rs", "cli/tests/soak/main.rs"]
    {
        let main = root.join(main);
        let top = main.parent().unwrap();
        let mut files = Vec::new();
        collect(top, &mut files);
        files.retain(|file| !file.starts_with(root.join("tests/releases")));
        assert!(files.len() > 5, "{files:?}");
        for file in files.iter().filter(|file| **file != main) {
            let folder = file.parent().unwrap();
            let own_main = Some(folder.join("main.rs")).filter(|path| path.exists());
            let parent = if folder == top { main.clone() } else { own_main.unwrap_or(folder.with_extension("rs")) };
            let declaration = format!("mod {};", file.file_stem().unwrap().display());
            let is_module = fs::read_to_string(&parent).is_ok_and(|text| text.contains(&declaration));
            let is_program = manifest.contains(&format!("path = \"{}\"", file.strip_prefix(top).unwrap().display()));
            assert!(is_module || is_program, "{} needs a `mod` line in {}", file.display(), parent.display());
        }
    }
}

#[test]
fn every_module_file_is_named_after_its_module() {
    let mut files = Vec::new();
    for folder in ["benches", "cli", "core/src", "dskit", "kubernetes", "src", "testkit", "tests"] {
        collect(&annulus_testkit::root().join(folder), &mut files);
    }
    files.retain(|file| {
        let is_redirected = fs::read_to_string(file).unwrap().lines().any(|line| line.starts_with("#[path"));
        is_redirected || file.ends_with("mod.rs")
    });
    assert_eq!(files, Vec::<PathBuf>::new(), "use `x.rs` with `x/`, and no `#[path]`");
}
