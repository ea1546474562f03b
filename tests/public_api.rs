//! What `annulus` promises to keep is a list that people review: `docs/reference/public-api.txt`. A change of it is a
//! decision.
//!
//! `ANNULUS_WRITE_DOCS=1 cargo test -p annulus-testkit --test library public_api:: -- --ignored` writes the list anew.

#![cfg(unix)]

use std::collections::BTreeSet;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use annulus_testkit::{root, skip_or_fail};
use public_api::Builder;

const CORE: &str = "annulus_core::";

/// Has both crates documented as JSON.
fn document() {
    // rustdoc's JSON is there in every compiler, but only this variable opens it in a stable one. Build scripts look at
    // it as well: given to cargo, it would have half of all dependencies built anew, and again without it.
    let folder = tempfile::tempdir().unwrap();
    let rustdoc = folder.path().join("rustdoc");
    std::fs::write(&rustdoc, "#!/bin/sh\nRUSTC_BOOTSTRAP=1 exec rustdoc \"$@\"\n").unwrap();
    std::fs::set_permissions(&rustdoc, std::fs::Permissions::from_mode(0o755)).unwrap();
    // By its name: if that is rustup's, it sees to it that no dependency is built by a compiler of its own liking.
    let mut cargo = Command::new("cargo");
    // What cargo tells a test about its package, the build script of `ring` takes for a reason to run again.
    let is_ours = |name: &String| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_");
    std::env::vars().map(|(name, _)| name).filter(is_ours).for_each(|name| _ = cargo.env_remove(name));
    let documented = cargo
        .args([
            "doc",
            "--quiet",
            "--locked",
            "--no-deps",
            "--all-features",
            "--lib",
            "-p",
            "annulus-core",
            "-p",
            "annulus",
        ])
        .env("RUSTDOCFLAGS", "-Z unstable-options --output-format json --cap-lints allow")
        .env("RUSTDOC", &rustdoc)
        .current_dir(root())
        .output()
        .unwrap();
    assert!(documented.status.success(), "{}", String::from_utf8_lossy(&documented.stderr));
}

/// The public items of a crate, one a line. `None` where they cannot be listed.
fn items(package: &str) -> Option<Vec<String>> {
    let target = std::env::var_os("CARGO_TARGET_DIR").map_or_else(|| root().join("target"), Into::into);
    let api = Builder::from_rustdoc_json(target.join(format!("doc/{}.json", package.replace('-', "_"))))
        .omit_blanket_impls(true)
        .omit_auto_trait_impls(true)
        .omit_auto_derived_impls(true)
        .build();
    // The form of the JSON changes with the compiler, and the crate that reads it follows.
    let api = api.map_err(|error| skip_or_fail(&format!("rustdoc's JSON of this compiler cannot be read: {error}")));
    Some(api.ok()?.items().map(ToString::to_string).collect())
}

/// What the core's types have inside, as far as `annulus` exports them: its own list has only their names. Modules of
/// the core are left out of all paths, as they are no promise.
fn exported(ours: &[String], core: &[String]) -> BTreeSet<String> {
    let names = ours.iter().filter_map(|line| line.strip_prefix("pub use ")?.rsplit("::").next());
    let names: BTreeSet<&str> = names.collect();
    let is_exported = |line: &&String| {
        let subject = line.split_once(" for ").filter(|_| line.starts_with("impl")).map_or(&line[..], |(_, it)| it);
        let path = subject.split_once(CORE).map_or("", |(_, path)| path);
        let path = path.split(|symbol: char| !symbol.is_alphanumeric() && !"_:".contains(symbol)).next().unwrap();
        path.trim_end_matches(':').split("::").any(|name| names.contains(name))
    };
    let without_modules = |line: &String| line.split(CORE).enumerate().map(behind_modules).collect();
    core.iter().filter(is_exported).map(without_modules).collect()
}

/// One of the parts of a line between the beginnings of paths, without the modules that it begins with.
fn behind_modules((number, mut part): (usize, &str)) -> &str {
    let is_module = |name: &str| number > 0 && name.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'_');
    while let Some((_, rest)) = part.split_once("::").filter(|(name, _)| is_module(name)) {
        part = rest;
    }
    part
}

#[test]
#[ignore = "`.ci/run` does it behind the documentation: by itself it has all dependencies checked, for minutes"]
fn the_public_face_is_the_one_that_was_reviewed() {
    document();
    let (Some(ours), Some(core)) = (items("annulus"), items("annulus-core")) else { return };
    let exported = exported(&ours, &core);
    let found: String = ours.iter().chain(&exported).map(|item| format!("{item}\n")).collect();

    let path = root().join("docs/reference/public-api.txt");
    if std::env::var_os("ANNULUS_WRITE_DOCS").is_some() {
        std::fs::write(&path, &found).unwrap();
    }
    let reviewed = std::fs::read_to_string(&path).unwrap();
    let (now, before): (BTreeSet<_>, BTreeSet<_>) = (found.lines().collect(), reviewed.lines().collect());
    let added: Vec<_> = now.difference(&before).map(|line| format!("+ {line}")).collect();
    let removed: Vec<_> = before.difference(&now).map(|line| format!("- {line}")).collect();
    assert!(
        added.is_empty() && removed.is_empty(),
        "the public face has changed; see the head of this test:\n{}\n{}",
        removed.join("\n"),
        added.join("\n")
    );
}
