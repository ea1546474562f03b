# `.ci/run` does the work, here as on any other machine: see CONTRIBUTING.md.
name: CI
on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "23 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  checks:
    name: ${{ matrix.part }}
    strategy:
      fail-fast: false
      matrix:
        # The long parts run at night, or on request.
        part: >-
          ${{ fromJSON((github.event_name == 'schedule' || github.event_name == 'workflow_dispatch')
          && '["full", "fresh-seeds"]' || '["lints", "tests"]') }}
    runs-on: ubuntu-latest
    # Debian, whose archive has the programs to test against, with a Go toolchain for those in interop/.
    container:
      image: golang:1-bookworm
      # Tests create network and mount namespaces, which Docker forbids by default. `--init` reaps killed processes.
      options: --privileged --init
    timeout-minutes: 150
    steps:
      - uses: actions/checkout@v4
        with:
          # The lints compare the benchmarks' peers with the last release.
          fetch-depth: 0
      # The checkout belongs to another user than the container's.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: apt-get update && apt-get install --yes --no-install-recommends iproute2 nftables
      # Fetches the Kubernetes control plane, which Debian lacks.
      - uses: mamba-org/setup-micromamba@v3
      # The oldest supported version. It is fixed, because each new one adds lints.
      - run: curl --proto '=https' --tlsv1.2 -sSf https://sh.rustup.rs | sh -s -- -y --default-toolchain 1.100
      - run: echo "$HOME/.cargo/bin" >> "$GITHUB_PATH"
      - if: matrix.part == 'lints' || matrix.part == 'tests'
        run: .ci/run ${{ matrix.part }}
      - if: matrix.part == 'full'
        run: ANNULUS_TEST_REQUIRE=all ./scripts/test --full
      # Each run gets seeds that no soak or earlier run has used. A rerun keeps its seeds.
      - if: matrix.part == 'fresh-seeds'
        run: |
          first=$((1000000 + GITHUB_RUN_NUMBER * 200))
          export ANNULUS_SEED="$first..$((first + 200))"
          echo "ANNULUS_SEED=$ANNULUS_SEED"
          scripts/soak product ordinary rooms

  macos:
    name: command and demonstration on macOS
    runs-on: macos-latest
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v4
      - run: rustup toolchain install stable --profile minimal && rustup default stable
      - run: cargo run --locked -p annulus-cli -- --version
      - run: cargo run --locked -p annulus --example multi_node
