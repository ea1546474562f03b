# `.ci/run` does the work, here as on any other machine: see CONTRIBUTING.md.
name: CI
on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  checks:
    name: ${{ matrix.part }}
    strategy:
      fail-fast: false
      matrix:
        part: [lints, tests]
    runs-on: ubuntu-latest
    # Debian, whose archive has the programs to test against, with a Go toolchain for those in interop/.
    container: golang:1-bookworm
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
        with:
          # The lints compare the benchmarks' peers with the last release.
          fetch-depth: 0
      # The checkout belongs to another user than the container's.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      # Fetches the Kubernetes control plane, which Debian lacks.
      - uses: mamba-org/setup-micromamba@v3
      # The version whose rustdoc `tests/compatibility/rustdoc.rs` can read.
      - run: curl --proto '=https' --tlsv1.2 -sSf https://sh.rustup.rs | sh -s -- -y --default-toolchain 1.95
      - run: . "$HOME/.cargo/env" && .ci/run ${{ matrix.part }}

  oldest-rust:
    name: promised Rust version
    runs-on: ubuntu-latest
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v4
      - run: |
          version=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
          rustup toolchain install "$version" --profile minimal
          cargo "+$version" check --locked --workspace --bins --lib --examples
