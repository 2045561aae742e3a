# Step runner and tool installation for .ci/run and .ci/full. Source it from the repository root.

TARGET=$(realpath -m "${CARGO_TARGET_DIR:-target}")
export CARGO_INCREMENTAL=${CARGO_INCREMENTAL:-0} PYTHONDONTWRITEBYTECODE=1
export PATH=$TARGET/clients-venv/bin:$TARGET/npm/node_modules/.bin:$PATH
mkdir -p "$TARGET"
passed=0 failed=0 skipped=0 table=()

# step NAME COMMAND...: runs and times one step. ONLY is a regular expression that selects steps by name.
step() {
    local name=$1 start=$SECONDS code result=passed
    shift
    [[ $name =~ ${ONLY:-.} ]] || return 0
    printf '\n=== %s\n' "$name"
    set +e
    (set -e; "$@")
    code=$?
    set -e
    if ((code == 0)); then passed=$((passed + 1)); else failed=$((failed + 1)) result="failed ($code)"; fi
    table+=("$(printf '%-40s %5d s  %s' "$name" $((SECONDS - start)) "$result")")
}

# skip NAME REASON
skip() {
    skipped=$((skipped + 1))
    table+=("$(printf '%-40s %5s    skipped: %s' "$1" - "$2")")
}

# step_with PROGRAM NAME COMMAND...: a step that is skipped if PROGRAM is not installed.
step_with() {
    if command -v "$1" >/dev/null; then step "${@:2}"; else skip "$2" "$1 is not installed"; fi
}

# Prints all results. Fails if a step failed.
summary() {
    printf '%s\n' '' "${table[@]}" '' "$passed passed, $failed failed, $skipped skipped"
    ((failed == 0))
}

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
        'meta-memcache==4.3.*' 'cryptography==51.*' 'ruff==0.17.*' 'mypy==2.*' "$@"
    hash -r
    if command -v npm >/dev/null; then
        npm install --prefix "$TARGET/npm" --silent --no-audit --no-fund ioredis@5 redis@6 eslint@9 @eslint/js@9 \
            rate-limiter-flexible@11 redlock@4 bullmq@6 globals@16 typescript@5 playwright-core@1
        export IOREDIS=$TARGET/npm NODE_PATH=$TARGET/npm/node_modules
    else
        skip 'ioredis and node-redis' 'Node.js is not installed'
    fi
}
