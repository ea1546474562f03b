# `.ci/run` does the work, here as on any other machine: see CONTRIBUTING.md.
name: CI
on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  everything:
    runs-on: ubuntu-latest
    # Debian, whose archive has the programs to test against, with a Go toolchain for those in interop/.
    container: golang:1-bookworm
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
      # Fetches the Kubernetes control plane, which Debian lacks.
      - uses: mamba-org/setup-micromamba@v3
      # The version whose rustdoc `tests/compatibility/rustdoc.rs` can read.
      - run: curl --proto '=https' --tlsv1.2 -sSf https://sh.rustup.rs | sh -s -- -y --default-toolchain 1.95
      - run: . "$HOME/.cargo/env" && .ci/run
