# The release check. Start it by hand before tagging a release. It also runs every week, each time with a new seed.
name: Release check

on:
  workflow_dispatch:
    inputs:
      seed:
        description: The seed of a run to repeat. Leave it empty for a new one.
  schedule:
    - cron: "17 3 * * 1"

permissions:
  contents: read

jobs:
  full:
    runs-on: ubuntu-24.04
    timeout-minutes: 150
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
          # The last release is built from the history.
          fetch-depth: 0
      - name: Install Rust
        run: |
          toolchain=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
          rustup toolchain install "$toolchain" --profile minimal --component clippy,rustfmt
          rustup default "$toolchain"
      # The servers that Trellis is compared with come from conda-forge.
      - uses: mamba-org/setup-micromamba@v2
      # The script installs Debian packages only as root, and some checks mount file systems in a namespace.
      - name: Run the checks
        env:
          TRELLIS_SEED: ${{ inputs.seed }}
        run: sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" .ci/full
      - uses: actions/upload-artifact@v4
        if: failure()
        with:
          name: logs
          path: |
            target/test-logs/
            target/suites/*.log
