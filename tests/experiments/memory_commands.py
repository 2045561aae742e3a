"""The table of `memory_bounds.py`: a large value of each type, and the commands that run on it.

Every command of the server has a row or is in `CONSTANT`. In a row, `big` is the large value, `out` is an absent key,
`small` is a small value of the same type, and the words in `EXPANSIONS` stand for large arguments.
"""

import json

MIB = 1 << 20
ELEMENTS = 300_000
LAST = ELEMENTS - 1


def element(n):
    return b"%0100d" % n


def in_batches(command, words, count=ELEMENTS):
    for first in range(0, count, 5000):
        yield [command, "big", *(word for n in range(first, first + 5000) for word in words(n))]


def document():
    yield ["JSON.SET", "big", "$", '{"items":[]}']
    for first in range(0, 200_000, 5000):
        items = ({"n": n, "on": True, "text": "t" * 60, "list": [1]} for n in range(first, first + 5000))
        yield ["JSON.ARRAPPEND", "big", "$.items", *map(json.dumps, items)]


def bloom():
    yield ["BF.RESERVE", "big", 0.01, 25_000_000]
    yield ["BF.MADD", "big", *range(200_000)]


def stream():
    for n in range(ELEMENTS):
        yield ["XADD", "big", f"{n + 1}-0", "field", element(n)]
    yield ["XGROUP", "CREATE", "big", "group", "0"]


def documents():
    yield ["FT.CREATE", "big", "PREFIX", 1, "doc:", "SCHEMA", "text", "TEXT", "n", "NUMERIC"]
    for n in range(100_000):
        yield ["HSET", f"doc:{n}", "text", b"common word%d " % n + element(n), "n", n]
    yield ["SET", "big", 1]


EXPANSIONS = {
    "VALUE": lambda: [b"v" * (12 * MIB)],
    "TEXT": lambda: [b'"' + b"v" * (12 * MIB) + b'"'],
    "MANY": lambda: [b"new:%060d" % n for n in range(200_000)],
    "MEMBERS": lambda: [element(n) for n in range(0, ELEMENTS, 2)],
    "NUMBERS": lambda: list(range(0, ELEMENTS, 2)),
    "IDS": lambda: [f"{n + 1}-0" for n in range(0, ELEMENTS, 2)],
    "SCORED": lambda: [word for n in range(100_000) for word in (n, b"new:%060d" % n)],
    "PLACES": lambda: [word for n in range(100_000) for word in (n % 100, n % 80, b"new:%060d" % n)],
}
HALF = ELEMENTS // 2

# These run on the value of every type.
GENERIC = """
    DUMP big; COPY big out; COPY big out DB 1; RENAME big out; RENAMENX big out; MOVE big 1; SWAPDB 0 1; RESTORE out 0 DUMPED
    EXPIRE big 9999; PERSIST big; MEMORY USAGE big; OBJECT ENCODING big; DEL big"""

# For each type: the commands that build `big`, the one that builds `small`, and the rows.
TYPES = {
    "string": (
        lambda: ([["SET", "big", b"s" * (48 * MIB)]]),
        "SET small abc",
        f"""GET big; MGET big big; GETEX big EX 9999; GETRANGE big 0 -1; SUBSTR big 0 -1; DIGEST big; LCS big small
        BITCOUNT big; BITPOS big 1; BITFIELD_RO big GET u8 0; APPEND big VALUE; SETRANGE big 1 VALUE; SETBIT big 1 1
        SETRANGE out {500 * MIB} x; SETBIT out {8 * 500 * MIB} 1; BITFIELD out SET u8 {8 * 500 * MIB} 1
        BITOP XOR out big small; BITOP NOT out big; SET out VALUE; SETNX out VALUE; SETEX out 9999 VALUE
        PSETEX out 9999999 VALUE; MSET out VALUE small VALUE; MSETNX out VALUE; MSETEX 1 out VALUE EX 9999
        DELEX big IFEQ VALUE; DELIFEQ big VALUE; ECHO VALUE; PING VALUE; PUBLISH channel VALUE; SPUBLISH channel VALUE
        PFADD out MANY; GETSET big VALUE; GETDEL big; UNLINK big; KEYS *; SCAN 0 COUNT 1000000; FLUSHDB; FLUSHALL""",
    ),
    "list": (
        lambda: in_batches("RPUSH", lambda n: [element(n if n % 2 else 0)]),
        "RPUSH small a",
        f"""LRANGE big 0 -1; LPOS big {element(0).decode()} COUNT 0; SORT_RO big ALPHA; SORT big ALPHA STORE out
        LPUSH big VALUE; RPUSH big MANY; LPUSHX big MANY; RPUSHX big VALUE; LSET big 0 VALUE
        LINSERT big BEFORE {element(1).decode()} VALUE; LMOVE big out LEFT LEFT; BLMOVE big out LEFT LEFT 1
        RPOPLPUSH big out; BRPOPLPUSH big out 1; LREM big 0 {element(0).decode()}; LTRIM big 0 {HALF}; LPOP big {LAST}
        RPOP big {LAST}; LMPOP 1 big LEFT COUNT {LAST}; BLMPOP 1 1 big LEFT COUNT {LAST}""",
    ),
    "hash": (
        lambda: in_batches("HSET", lambda n: [element(n), n]),
        "HSET small a 1",
        f"""HGETALL big; HKEYS big; HVALS big; HMGET big MEMBERS; HRANDFIELD big {LAST} WITHVALUES
        HRANDFIELD big -{3 * ELEMENTS}; HSCAN big 0 COUNT {ELEMENTS}; HSET big field VALUE; HMSET big MANY
        HSETNX big other VALUE; HSETEX big EX 9999 FIELDS 100000 MANY; HEXPIRE big 9999 FIELDS {HALF} MEMBERS
        HPEXPIRE big 9999999 FIELDS {HALF} MEMBERS; HEXPIREAT big 9999999999 FIELDS {HALF} MEMBERS
        HPEXPIREAT big 9999999999999 FIELDS {HALF} MEMBERS; HGETEX big EX 9999 FIELDS {HALF} MEMBERS
        HPERSIST big FIELDS {HALF} MEMBERS; HGETDEL big FIELDS {HALF} MEMBERS; HDEL big MEMBERS""",
    ),
    "set": (
        lambda: in_batches("SADD", lambda n: [element(n)]),
        "SADD small a",
        f"""SMEMBERS big; SRANDMEMBER big {LAST}; SRANDMEMBER big -{3 * ELEMENTS}; SSCAN big 0 COUNT {ELEMENTS}
        SINTER big big; SUNION big small; SDIFF big small; SINTERCARD 2 big big; SINTERSTORE out big big
        SUNIONSTORE out big small; SDIFFSTORE out big small; SADD big MANY; SADD big VALUE; SREM big MEMBERS
        SPOP big {HALF}""",
    ),
    "sorted set": (
        lambda: in_batches("ZADD", lambda n: [n * 10**9, element(n)]),
        "ZADD small 1 a",
        f"""ZRANGE big 0 -1 WITHSCORES; ZREVRANGE big 0 -1; ZRANGEBYSCORE big -inf +inf; ZREVRANGEBYSCORE big +inf -inf
        ZRANGEBYLEX big - +; ZREVRANGEBYLEX big + -; ZRANDMEMBER big {LAST}; ZSCAN big 0 COUNT {ELEMENTS}
        ZUNION 2 big small; ZINTER 2 big big; ZDIFF 2 big small; ZINTERCARD 2 big big; ZRANGESTORE out big 0 -1
        ZUNIONSTORE out 2 big small; ZINTERSTORE out 2 big big; ZDIFFSTORE out 2 big small
        GEOSEARCH big FROMLONLAT 0 0 BYRADIUS 30000 km WITHCOORD; GEOSEARCHSTORE out big FROMLONLAT 0 0 BYRADIUS 30000 km
        GEORADIUS big 0 0 30000 km STORE out; GEORADIUS_RO big 0 0 30000 km ASC
        GEORADIUSBYMEMBER big {element(1).decode()} 30000 km; GEORADIUSBYMEMBER_RO big {element(1).decode()} 30000 km
        ZADD big SCORED; ZINCRBY big 1 VALUE; GEOADD big PLACES; ZREM big MEMBERS; ZREMRANGEBYRANK big 0 {HALF}
        ZREMRANGEBYSCORE big 0 {HALF * 10**9}; ZREMRANGEBYLEX big - +; ZPOPMIN big {HALF}; ZPOPMAX big {HALF}
        ZMPOP 1 big MIN COUNT {HALF}; BZMPOP 1 1 big MIN COUNT {HALF}""",
    ),
    "stream": (
        stream,
        "XADD small * a 1",
        f"""XRANGE big - +; XREVRANGE big + -; XREAD STREAMS big 0; XREADGROUP GROUP group one STREAMS big >
        XINFO STREAM big FULL COUNT 0; XPENDING big group - + {ELEMENTS}; XCLAIM big group two 0 IDS
        XAUTOCLAIM big group three 0 0 COUNT {ELEMENTS}; XNACK big group FAIL ids {HALF} IDS; XACK big group IDS
        XGROUP DELCONSUMER big group three; XADD big * field VALUE; XDEL big IDS; XDELEX big ids {HALF} IDS
        XACKDEL big group ids {HALF} IDS; XTRIM big MAXLEN 1""",
    ),
    "array": (
        lambda: in_batches("ARINSERT", lambda n: [element(n)]),
        "ARSET small 0 a",
        f"""ARGETRANGE big 0 {LAST}; ARLASTITEMS big {LAST}; ARSCAN big 0 {LAST}; ARGREP big 0 {LAST} MATCH 0 WITHVALUES
        AROP big 0 {LAST} SUM; ARMGET big NUMBERS; ARSET big 0 MANY; ARMSET big 0 VALUE; ARINSERT big MANY
        ARDEL big NUMBERS; ARRING big {HALF} a; ARDELRANGE big 0 {HALF}""",
    ),
    "JSON": (
        document,
        "JSON.SET small $ 1",
        f"""JSON.GET big; JSON.GET big $..text $.items; JSON.MGET big big $; JSON.RESP big; JSON.TYPE big $..*
        JSON.STRLEN big $..text; JSON.ARRLEN big $..list; JSON.ARRINDEX big $..list 1; JSON.OBJLEN big $.items[*]
        JSON.OBJKEYS big $.items[*]; JSON.DEBUG MEMORY big $..*; JSON.SET big $.more TEXT; JSON.SET out $ TEXT
        JSON.MSET big $.more 1 out $ TEXT; JSON.MERGE big $.items[*] {{"n":2}}; JSON.NUMINCRBY big $..n 1
        JSON.NUMMULTBY big $..n 2; JSON.NUMPOWBY big $..n 1; JSON.TOGGLE big $..on; JSON.STRAPPEND big $..text "x"
        JSON.STRAPPEND big $..text "{"x" * 500}"; JSON.ARRAPPEND big $..list 1; JSON.ARRINSERT big $..list 0 1
        JSON.ARRPOP big $..list; JSON.ARRTRIM big $..list 0 0; JSON.CLEAR big $..list; JSON.DEL big $..on
        JSON.FORGET big $..text""",
    ),
    "Bloom filter": (
        bloom,
        "BF.ADD small a",
        """BF.MEXISTS big MANY; BF.SCANDUMP big 1; BF.MADD big MANY; BF.INSERT big ITEMS MEMBERS
        BF.LOADCHUNK big 12582913 VALUE""",
    ),
    "search index": (
        documents,
        "SET small a",
        """FT.SEARCH big * LIMIT 0 1000000; FT.SEARCH big word* SORTBY text; FT.AGGREGATE big * LOAD * WITHCURSOR
        FT.AGGREGATE big * GROUPBY 1 @text REDUCE TOLIST 1 @n; FT.ALTER big SCHEMA ADD text AS tag TAG
        FT.CREATE out SCHEMA text text; FT.DROPINDEX big DD""",
    ),
}

# Their memory does not depend on the size of a value, or has a limit of its own, as that of scripts and transactions.
CONSTANT = """
    acl arcount arget arinfo arlen arnext arseek asking auth bf.add bf.card bf.debug bf.exists bf.info bf.reserve
    bgrewriteaof bgsave blpop brpop bzpopmax bzpopmin client cluster command config dbsize debug decr decrby discard eval
    eval_ro evalsha evalsha_ro exec exists expireat expiretime fcall fcall_ro function geodist geohash geopos getbit hello
    hexists hexpiretime hget hincrby hincrbyfloat hlen hpexpiretime hpttl hstrlen httl incr incrby incrbyfloat increx info
    lastsave latency lindex llen lolwut module monitor multi pexpire pexpireat pexpiretime pfcount pfmerge psubscribe pttl
    pubsub punsubscribe quit randomkey readonly readwrite replconf reset role save scard script select sismember slowlog
    smismember smove ssubscribe strlen subscribe sunsubscribe sync time touch trellis ttl type unsubscribe unwatch wait
    ft._list ft.aliasadd ft.aliasdel ft.aliasupdate ft.cursor ft.info
    waitaof watch xcfgset xlen xsetid zcard zcount zlexcount zmscore zrank zrevrank zscore"""


def rows(text):
    return [row.split() for row in text.replace("\n", ";").split(";") if row.strip()]
