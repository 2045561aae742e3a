#!/usr/bin/env bash
# Builds a release and compares it with Valkey 9 and memcached. Needs an idle machine for about twenty minutes.
# Arguments go to benches/scripts/cluster_benchmark.py. Set TRELLIS_BIN to measure an existing binary instead.
set -euo pipefail
cd "$(dirname "$0")/.."
source .ci/lib.sh

export PATH=$TARGET/valkey-9/bin:$PATH
if [[ $(valkey-server --version 2>/dev/null) != *' v=9.'* ]]; then
    command -v micromamba >/dev/null || { echo 'Install Valkey 9, or micromamba to download it.' >&2; exit 2; }
    micromamba create --yes --quiet --prefix "$TARGET/valkey-9" --channel conda-forge valkey-server=9 >&2
fi
install_packages memcached:memcached sidekiq:ruby-sidekiq npm:npm ip:iproute2 >&2
python3 -c "import redis" 2>/dev/null || install_clients >&2
npm install --prefix "$TARGET/bullmq" --silent --no-audit --no-fund bullmq@6 ioredis@5 >&2
export NODE_PATH=$TARGET/bullmq/node_modules

if [[ -z ${TRELLIS_BIN:-} ]]; then
    cargo build --release --bin trellis --bin trellis-bench
    export TRELLIS_BIN=$TARGET/release/trellis
fi
exec python3 benches/scripts/cluster_benchmark.py "$@"
