# Installs and builds what the checks need, and loads the step runner. Source it from the repository root.

# The commit of 0.5.0, from which upgrades are tested. tests/lifecycle/known_faults.py lists its faults.
LAST_RELEASE=357c8228

TARGET=$(realpath -m "${CARGO_TARGET_DIR:-target}")
export CARGO_INCREMENTAL=${CARGO_INCREMENTAL:-0} PYTHONDONTWRITEBYTECODE=1
export PATH=$TARGET/clients-venv/bin:$TARGET/npm/node_modules/.bin:$PATH
mkdir -p "$TARGET"
source .ci/steps.sh

# is_installed [PROGRAM:]PACKAGE: looks for the program if one is named, and otherwise for the Debian package.
is_installed() {
    if [[ $1 == *:* ]]; then
        command -v "${1%:*}" >/dev/null
    else
        [[ $(dpkg-query --show --showformat '${db:Status-Status}' "$1" 2>/dev/null) == installed ]]
    fi
}

# install_packages [PROGRAM:]PACKAGE...: installs missing Debian packages, if run as root.
install_packages() {
    local pair missing=()
    for pair; do is_installed "$pair" || missing+=("${pair#*:}"); done
    if ((${#missing[@]})) && [[ $(id -u) == 0 ]] && command -v apt-get >/dev/null; then
        apt-get update -qq || true
        DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "${missing[@]}" >/dev/null || true
    fi
    for pair; do is_installed "$pair" || skip "${pair#*:}" 'cannot be installed'; done
}

# install_conda FOLDER PACKAGE...: installs programs from conda-forge under the target directory. Fails if it cannot.
install_conda() {
    [[ -d $TARGET/$1/bin ]] || micromamba create --yes --quiet --prefix "$TARGET/$1" --channel conda-forge "${@:2}" ||
        { skip "${*:2}" 'cannot be installed'; return 1; }
}

# install_clients [PYTHON-PACKAGE...]: installs client libraries and linters under the target directory.
install_clients() {
    python3 -m venv "$TARGET/clients-venv"
    "$TARGET/clients-venv/bin/pip" install --quiet --disable-pip-version-check \
        'redis==8.*' 'pymemcache==4.*' 'pylibmc==1.6.*' 'standardwebhooks==1.*' 'grpcio==1.*' 'grpcio-tools==1.*' \
        'meta-memcache==4.3.*' 'cryptography==51.*' 'ruff==0.17.*' 'mypy==2.*' \
        'pytest==9.*' 'pytest-xdist==3.*' 'pytest-timeout==2.*' "$@"
    hash -r
    if command -v npm >/dev/null; then
        npm install --prefix "$TARGET/npm" --silent --no-audit --no-fund ioredis@5 redis@6 eslint@9 @eslint/js@9 \
            rate-limiter-flexible@11 redlock@4 bullmq@6 globals@16 typescript@5 playwright-core@1
        export IOREDIS=$TARGET/npm NODE_PATH=$TARGET/npm/node_modules
    else
        skip 'ioredis and node-redis' 'Node.js is not installed'
    fi
}

# install_quick [PYTHON-PACKAGE...]: installs what the quick tier needs.
install_quick() {
    install_packages redis-cli:redis-tools redis-server:redis-server memccapable:libmemcached-tools nc:netcat-openbsd \
        curl:curl openssl:openssl git:git ip:iproute2 systemd-analyze:systemd libseccomp2
    install_clients "$@"

    # The reference for the data types must be Redis 7.4, which few distributions package.
    [[ -v REDIS_SERVER ]] || install_conda redis-7.4 redis-server=7.4 || true
}

install_full() {
    install_quick 'schemathesis==4.*' 'django-redis==7.*' 'Flask-Limiter==4.*' 'huey==3.*' 'celery==5.*' 'rq==3.*' \
        'dramatiq==2.*' 'channels-redis==4.*' packaging 'pyyaml==6.*'
    install_packages memcached:memcached promtool:prometheus prometheus-redis-exporter ruby-sidekiq ruby-dalli \
        php-cli php-redis php-memcached php-predis libhiredis-dev chromium:chromium make:make

    [[ -v REDIS_6 ]] || install_conda redis-6.2 redis-server=6.2 || true
    [[ -v REDIS_8 ]] || install_conda redis-8 redis-server=8 || true
    [[ -v VALKEY ]] || install_conda valkey-9 valkey-server=9 || true
    [[ -v WEED ]] || install_conda seaweedfs seaweedfs=4 || true
    [[ -v GITEA ]] || install_conda gitea gitea=1.25 || true
}

install_soak() {
    install_full
    install_packages c++:g++ nft:nftables conntrack:conntrack
    install_conda kubernetes kubernetes-{helm,client,server} etcd || true
}

# Builds the programs and the simulator, with the same library as the optimized tests.
build_optimized() {
    cargo build --profile optimized --features sim --bins --example simulate
}

# Selects the programs that are shipped, without the `sim` feature, unless TRELLIS_BIN names others.
use_release() {
    [[ -v TRELLIS_BIN ]] || cargo build --release --locked --bins
    export TRELLIS_BIN=${TRELLIS_BIN:-$TARGET/release/trellis}
}

# Builds the last release from the repository's history, where pytest finds it, unless TRELLIS_OLD_BIN names it.
build_last_release() {
    local folder=$TARGET/last-release

    if [[ ! -v TRELLIS_OLD_BIN ]]; then
        # Cargo compares times, and would take the build of an earlier release for up to date.
        [[ -d $folder/$LAST_RELEASE ]] || rm -rf "$folder"
        mkdir -p "$folder/$LAST_RELEASE"
        git archive $LAST_RELEASE | tar -x -C "$folder/$LAST_RELEASE"
        cargo build --release --locked --bins --manifest-path "$folder/$LAST_RELEASE/Cargo.toml" --target-dir "$folder"
    fi
}
