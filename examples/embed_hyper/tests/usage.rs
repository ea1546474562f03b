//! Checks the command line. Cargo builds a package's binary for `cargo test` only if the package has an integration
//! test, and the workspace's `tests/http/example_servers.rs` needs this binary.

use std::process::Command;

#[test]
fn missing_arguments_print_the_usage() {
    let output = Command::new(env!("CARGO_BIN_EXE_embed_hyper")).output().expect("the server starts");
    assert!(!output.status.success());
    assert!(String::from_utf8_lossy(&output.stderr).contains("usage: embed_hyper ID"));
}
