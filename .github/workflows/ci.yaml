name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  run:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Install Rust
        run: |
          toolchain=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
          rustup toolchain install "$toolchain" --profile minimal --component clippy,rustfmt
          rustup default "$toolchain"
      # The servers that Trellis is compared with come from conda-forge.
      - uses: mamba-org/setup-micromamba@v2
      # The script installs Debian packages only as root, and some checks mount file systems in a namespace.
      - name: Run the checks
        run: sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" .ci/run
