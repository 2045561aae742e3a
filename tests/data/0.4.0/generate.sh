#!/bin/sh
# Writes the fixtures into the current directory: `generate.sh DIRECTORY-OF-THE-PROGRAMS`. See README.md.
set -eu
PATH="$1:$PATH"
export TRELLIS_URL=127.0.0.1:7390
trap 'kill $node; wait; rm -f ./*/lock' EXIT

start() {
    trellis 7390 --node-id fixture --threads 1 --mode strong --data-dir "$1" &
    node=$!
    until trellis-cli health; do sleep 0.1; done
}

start format-5
trellis-cli set lock owner pxat 4102444800000
trellis-cli rpush jobs a b
trellis-cli -n 3 hset session user 7
kill $node
wait

cp -R format-5 format-6
start format-6
trellis-cli arset slots 0 x y
trellis-cli json.set user '$' '{"name":"Ada","visits":1}'
trellis-cli bf.madd seen a b
# A log of 16 files is compacted, so the snapshot has these keys, and the log has the changes that follow.
for _ in $(seq 16); do
    kill $node
    wait
    start format-6
done
trellis-cli arset slots 2 z
trellis-cli json.numincrby user '$.visits' 1
trellis-cli bf.add seen c
trellis-cli backup backup
