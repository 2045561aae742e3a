#!/usr/bin/env bash
# Builds a release and compares it with Valkey 9 and memcached. Takes about five minutes and needs an idle machine.
# Arguments go to tests/show/cluster_benchmark.py. Set TRELLIS_BIN to measure an existing binary instead.
set -euo pipefail
cd "$(dirname "$0")/.."
source .ci/lib.sh

export PATH=$TARGET/valkey-9/bin:$PATH
if [[ $(valkey-server --version 2>/dev/null) != *' v=9.'* ]]; then
    command -v micromamba >/dev/null || { echo 'Install Valkey 9, or micromamba to download it.' >&2; exit 2; }
    micromamba create --yes --quiet --prefix "$TARGET/valkey-9" --channel conda-forge valkey-server=9 >&2
fi
install_packages memcached:memcached >&2

if [[ -z ${TRELLIS_BIN:-} ]]; then
    cargo build --release --bin trellis --bin trellis-bench
    export TRELLIS_BIN=$TARGET/release/trellis
fi
exec python3 tests/show/cluster_benchmark.py "$@"
