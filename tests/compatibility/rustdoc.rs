//! Loads rustdoc's JSON for `annulus`, `annulus-core` and `annulus-kubernetes`.

use std::collections::HashMap;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::Command;

use annulus_testkit::{root, skip_or_fail};
use rustdoc_types::{Crate, Id, ItemEnum};

const LIBRARIES: [&str; 3] = ["annulus", "annulus-core", "annulus-kubernetes"];

/// The documentation of one crate.
pub(super) struct Documented {
    pub(super) json: Crate,
    /// Each item's declaration as Rust code.
    pub(super) declarations: HashMap<Id, String>,
}

/// Documents the published libraries. Skips the test if this compiler writes another format.
pub(super) fn load() -> Option<Vec<Documented>> {
    let folder = document();
    LIBRARIES.iter().map(|name| Documented::read(folder.join(name.replace('-', "_") + ".json"))).collect()
}

fn document() -> PathBuf {
    // A stable compiler writes JSON only with RUSTC_BOOTSTRAP. Build scripts read that variable too, so setting it for
    // Cargo would rebuild half of the dependencies. The wrapper sets it for rustdoc alone.
    let folder = tempfile::tempdir().unwrap();
    let rustdoc = folder.path().join("rustdoc");
    std::fs::write(&rustdoc, "#!/bin/sh\nRUSTC_BOOTSTRAP=1 exec rustdoc \"$@\"\n").unwrap();
    std::fs::set_permissions(&rustdoc, std::fs::Permissions::from_mode(0o755)).unwrap();
    // Run Cargo by name, so that rustup picks the same toolchain for every dependency.
    let mut cargo = Command::new("cargo");
    // Remove the package variables that Cargo set for this test. They would make the build script of the `ring` crate
    // rerun.
    let is_inherited = |name: &String| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_");
    std::env::vars().map(|(name, _)| name).filter(is_inherited).for_each(|name| _ = cargo.env_remove(name));
    let output = cargo
        .args("doc --quiet --locked --no-deps --all-features --lib".split(' '))
        .args(LIBRARIES.iter().flat_map(|name| ["-p", name]))
        .env("RUSTDOCFLAGS", "-Z unstable-options --output-format json --cap-lints allow")
        .env("RUSTDOC", &rustdoc)
        .current_dir(root())
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    std::env::var_os("CARGO_TARGET_DIR").map_or_else(|| root().join("target"), PathBuf::from).join("doc")
}

impl Documented {
    fn read(file: PathBuf) -> Option<Self> {
        let api = public_api::Builder::from_rustdoc_json(&file).omit_blanket_impls(true).build();
        let api = api.map_err(|error| skip_or_fail(&format!("cannot read this compiler's rustdoc JSON: {error}")));
        let api = api.ok()?;
        let json: Crate = serde_json::from_slice(&std::fs::read(file).unwrap()).unwrap();
        // A provided method is also listed, with the same id, under each type that inherits it. The trait's own
        // declaration goes last, so that it is the one kept.
        let is_trait = |id: Id| json.index.get(&id).is_some_and(|item| matches!(item.inner, ItemEnum::Trait(_)));
        let mut items: Vec<_> = api.items().collect();
        items.sort_by_key(|item| item.parent_id().is_some_and(is_trait));
        let declarations = items.iter().map(|item| (item.id(), item.to_string())).collect();
        Some(Self { json, declarations })
    }

    /// Returns the path at which an item of any crate is defined. It may include private modules.
    pub(super) fn definition(&self, id: Id) -> Option<String> {
        self.json.paths.get(&id).map(|summary| summary.path.join("::"))
    }

    /// Returns every public path of the crate, with the item that it names. Modules are not listed.
    pub(super) fn exports(&self) -> Vec<(String, Id)> {
        let mut found = Vec::new();
        self.walk(self.json.root, &self.definition(self.json.root).unwrap(), &mut found);
        found
    }

    fn walk(&self, id: Id, path: &str, found: &mut Vec<(String, Id)>) {
        let Some(ItemEnum::Module(module)) = self.json.index.get(&id).map(|item| &item.inner) else {
            return found.push((path.to_owned(), id));
        };
        for item in module.items.iter().map(|id| &self.json.index[id]) {
            match (&item.inner, &item.name) {
                (ItemEnum::Use(import), _) => {
                    assert!(!import.is_glob, "{path}: name each re-export instead of `{}::*`", import.source);
                    self.walk(import.id.unwrap(), &format!("{path}::{}", import.name), found);
                }
                (_, Some(name)) => self.walk(item.id, &format!("{path}::{name}"), found),
                _ => {}
            }
        }
    }
}
