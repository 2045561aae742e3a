# Runs, records and reports the steps of .ci/run, .ci/full and .ci/soak. Needs TARGET.

passed=0 failed=0 skipped=0 table=()
# The directory with the progress of a release check. It is empty in other runs.
state=

# Prints a digest of the commit, of uncommitted changes, and of the variables that change what the steps test.
fingerprint() {
    {
        git rev-parse HEAD
        git diff --binary HEAD
        git ls-files -z --others --exclude-standard | xargs -0 -r sha256sum
        env | sed -nE '/^(TRELLIS_SEED|LIFECYCLE_\w+|\w+_SEEDS|PYTEST_ADDOPTS)=/p' | sort
        cat "${TRELLIS_BIN:-/dev/null}" "${TRELLIS_OLD_BIN:-/dev/null}"
    } | sha256sum | cut -c 1-16
}

# begin_release_check NAME [--restart]: resumes the run for this tree, or starts one with a new seed. From here on,
# passed steps are recorded, and a skip fails unless .ci/allowed-skips lists it.
begin_release_check() {
    state=$TARGET/ci-$1/$(fingerprint)
    case ${*:2} in
    '') ;;
    --restart) rm -rf "$state" ;;
    *) echo "usage: [ONLY=REGEX] [TRELLIS_SEED=NUMBER] .ci/$1 [--restart]" >&2; exit 2 ;;
    esac

    mkdir -p "$state"
    [[ -s $state/seed ]] || echo "${TRELLIS_SEED:-$((RANDOM * 32768 + RANDOM))}" >"$state/seed"
    TRELLIS_SEED=$(<"$state/seed")
    export TRELLIS_SEED

    table+=("Commit $(git describe --always --dirty), TRELLIS_SEED=$TRELLIS_SEED, progress in $state")
    echo "${table[-1]}"
}

# add_row NAME SECONDS RESULT
add_row() {
    table+=("$(printf '%-40s %5s s  %s' "$@")")
}

# step NAME COMMAND...: runs and times one step. ONLY is a regular expression that selects steps by name.
step() {
    local name=$1 start=$SECONDS code
    shift
    [[ $name =~ ${ONLY:-.} ]] || return 0

    if [[ $state && -s $state/$name.passed ]]; then
        passed=$((passed + 1))
        add_row "$name" "$(<"$state/$name.passed")" 'passed earlier'
        return 0
    fi

    printf '\n=== %s\n' "$name"
    set +e
    (set -e; "$@")
    code=$?
    set -e

    if ((code == 0)); then
        passed=$((passed + 1))
        add_row "$name" $((SECONDS - start)) passed
        [[ -z $state ]] || echo $((SECONDS - start)) >"$state/$name.passed"
    else
        failed=$((failed + 1))
        add_row "$name" $((SECONDS - start)) "failed ($code)"
    fi
}

# skip NAME REASON
skip() {
    [[ $1 =~ ${ONLY:-.} ]] || return 0

    if [[ $state ]] && ! grep -qxF "$1: $2" .ci/allowed-skips; then
        failed=$((failed + 1))
        add_row "$1" - "failed: $2, and .ci/allowed-skips does not list that"
    else
        skipped=$((skipped + 1))
        add_row "$1" - "skipped: $2"
    fi
}

# step_with PROGRAM NAME COMMAND...: a step that is skipped if PROGRAM is not installed.
step_with() {
    if command -v "$1" >/dev/null; then step "${@:2}"; else skip "$2" "$1 is not installed"; fi
}

# prints REGEX COMMAND...: fails unless the command succeeds and its output shows that it checked something.
prints() {
    "${@:2}" | tee "$TARGET/step.log" || return
    grep -qE "$1" "$TARGET/step.log" || { echo "Nothing was checked: the output does not match $1"; return 1; }
}

# pytest_step NAME ARGUMENT...: a step that resumes after the tests that passed.
pytest_step() {
    step "$1" pytest --verbose --durations 20 ${state:+--no-skips "--resume=$state/$1.tests"} "${@:2}"
}

# lifecycle_steps TIER: the tests of one mode share a cluster, so they are repeated together.
lifecycle_steps() {
    local pytest=(pytest tests/lifecycle --verbose --capture no -m "$1" ${state:+--no-skips})
    if [[ $EUID != 0 ]]; then
        skip 'lifecycle: lww' 'needs root'
        skip 'lifecycle: strong' 'needs root'
        return 0
    fi

    step 'lifecycle: lww' "${pytest[@]}" -k lww
    step 'lifecycle: strong' "${pytest[@]}" -k 'not lww'
}

# tier_steps TIER WORKERS: runs the tests of a tier, apart from the lifecycle test.
tier_steps() {
    pytest_step "pytest $1: parallel" --ignore tests/lifecycle -m "$1 and not exclusive" -n "$2" --maxschedchunk 1
    pytest_step "pytest $1: exclusive" --ignore tests/lifecycle -m "$1 and exclusive"
}

# Prints all results. Fails if a step failed, or if none ran.
summary() {
    printf '%s\n' '' "${table[@]}" '' "$passed passed, $failed failed, $skipped skipped in $((SECONDS / 60)) min"
    [[ -z ${ONLY:-} ]] || echo "This run is partial: ONLY=$ONLY"
    ((failed == 0 && passed > 0))
}
