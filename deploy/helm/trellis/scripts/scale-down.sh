#!/bin/sh
# `drain` moves the data off the members whose ordinal is REPLICAS or more, and `forget` removes them once they stop.
# `leave` cannot be used: the node would exit, and rejoin when Kubernetes restarts it.
# The patterns rely on the alphabetical order of the fields in `status --json`.
set -eu

# cli POD ARGUMENT...
cli() {
    host=$1.$DOMAIN
    shift
    # shellcheck disable=SC2086 # LOGIN is a list of options.
    timeout 30 trellis-cli "$host:5000" $LOGIN "$@"
}

# Sets `peer` to a ready pod that stays, and `surplus` to the members to remove.
find_members() {
    for ordinal in $(seq 0 $((REPLICAS - 1))); do
        peer=$NAME-$ordinal
        if cli "$peer" health >/dev/null && status=$(cli "$peer" status --json); then
            surplus=
            for id in $(members | grep -v '"state":"left"' | cut -d '"' -f 6); do
                if [ "${id##*-}" -ge "$REPLICAS" ]; then surplus="$surplus $id"; fi
            done
            return 0
        fi
    done
    echo 'No remaining node is ready.' >&2
    return 1
}

# Prints one line for each pod's member in `status`.
members() {
    printf '%s\n' "$status" | grep -o "\"holds\":[0-9]*,\"id\":\"$NAME-[0-9][0-9]*\"[^{}]*"
}

# is_drained POD: the node has no share, partitions or Raft replicas, and the others have all its writes.
is_drained() {
    status=$(cli "$1" status --json) || return 1
    if ! members | grep -q "\"id\":\"$1\".*\"partitions\":0,"; then
        # A restart restores the weight, so this may be needed again.
        cli "$1" share "$1" --weight 0 >/dev/null
        return 1
    fi
    members | grep -q "^\"holds\":0,\"id\":\"$1\"" &&
        printf '%s\n' "$status" | grep '"groups":\[\]' | grep -q '"safe_to_stop":true'
}

# A failed DNS lookup alone proves nothing, so these also read the config map, which `drain` sees before the change.
is_installed() {
    [ -e /etc/trellis/config/trellis.toml ] || getent hosts "$DOMAIN" >/dev/null
}

keeps_all_pods() {
    before=$(cat /etc/trellis/config/replicas) && [ "$before" -le "$REPLICAS" ] &&
        ! getent hosts "$NAME-$REPLICAS.$DOMAIN" >/dev/null
}

if ! is_installed; then
    echo 'The cluster is not installed yet.'
elif [ "$1" = drain ]; then
    if ! find_members; then
        # The change may be what repairs the cluster.
        if keeps_all_pods; then exit 0; fi
        # This includes a strong cluster that waits to form, because a pending pod's volume may have the only data.
        echo 'Pods cannot be removed until a node is ready.' >&2
        exit 1
    fi
    # Fail before anything moves if a member cannot hand over its data.
    for id in $surplus; do
        if ! cli "$id" status >/dev/null; then
            echo "$id does not answer. Bring it back, or forget it if it is lost." >&2
            exit 1
        fi
    done
    echo "Draining:${surplus:- nothing}"
    while :; do
        pending=
        for id in $surplus; do is_drained "$id" || pending="$pending $id"; done
        [ -n "$pending" ] || break
        echo "Waiting for:$pending"
        sleep 2
    done
else
    # `forget` is refused while the member is alive.
    until find_members && [ -z "$surplus" ]; do
        for id in ${surplus:-}; do
            # Argo CD also runs this after an installation on the volumes of a larger cluster.
            if members | grep "\"id\":\"$id\"" | grep -q '"state":"down".*"weight":[1-9]'; then
                echo "$id was not drained. Raise replicas to bring it back, or forget it if it is lost." >&2
                exit 1
            fi
            cli "$peer" forget "$id" || true
        done
        sleep 2
    done
fi
