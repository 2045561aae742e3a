#!/bin/sh
# Writes the fixtures into the current directory: `generate.sh DIRECTORY-OF-THE-PROGRAMS`. See README.md.
set -eu
PATH="$1:$PATH"
export TRELLIS_URL=127.0.0.1:7390
trap 'kill $node' EXIT

start() {
    trellis 7390 --node-id fixture --threads 1 --mode "$mode" --data-dir "$mode/data-dir" &
    node=$!
    until trellis-cli health; do sleep 0.1; done
}

stop() {
    kill $node
    wait
}

for mode in lww strong; do
    mkdir $mode
    start
    trellis-cli ft.create items prefix 1 item: schema name text color tag price numeric sortable
    trellis-cli ft.aliasadd shop items
    trellis-cli ft.create docs on json prefix 1 doc: schema \
        '$.v' as graph vector hnsw 8 type float32 dim 2 distance_metric l2 m 8 \
        '$.v' as flat vector flat 6 type float32 dim 2 distance_metric cosine
    trellis-cli hset item:1 name 'running shoes' color red price 30
    trellis-cli json.set doc:1 '$' '{"v":[1,1]}'
    trellis-cli set lock owner pxat 4102444800000
    trellis-cli -n 3 rpush jobs a b
    trellis-cli bf.reserve seen 0.001 4000

    # A Raft log of 16 files is compacted, so the snapshot has these keys, and the log has the changes that follow.
    if [ $mode = strong ]; then
        for _ in $(seq 16); do
            stop
            start
        done
    fi
    trellis-cli hset item:2 name 'wool hat' color blue price 10
    trellis-cli json.set doc:2 '$' '{"v":[12,9]}'
    # This many items are logged in format 7.
    trellis-cli bf.madd seen $(seq 3000) >/dev/null
    trellis-cli backup $mode/backup
    trellis-cli export $mode/export.jsonl

    # So are a copy, a rename and a swap of 4 MiB. The second SETRANGE is logged as a delta, which keeps the log small.
    if [ $mode = strong ]; then
        trellis-cli -n 5 setrange large 50000 x
        trellis-cli -n 5 setrange large 4200000 y
        trellis-cli -n 5 copy large copied
        trellis-cli -n 5 rename large renamed
        trellis-cli swapdb 5 6
    fi
    stop
    rm $mode/data-dir/lock
done
trap - EXIT
