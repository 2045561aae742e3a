"""Runs the same Lua on Trellis (TRELLIS_BIN) and Redis 7.4 (REDIS_SERVER), and compares the replies byte by byte.

It sends a fixed corpus, then seeded random programs and calls of every library function that either server lists.
Tables are printed in the order of `pairs`, so their layout is compared too.
"""

import argparse
import collections
import os
import random
import re
import sys

from redis_source import redis_server
from resp import Connection, command

from cluster import cluster

# The differences that docs/reference/SCRIPTING.md states.
ONLY_IN_REDIS = {"cjson.new", "__redis__err__handler", "cmsgpack._COPYRIGHT", "cmsgpack._DESCRIPTION"}
ONLY_IN_TRELLIS = {"server"}
# Their results depend on the process or the time, or they change the server. The corpus covers them.
NOT_CALLED = {"collectgarbage", "gcinfo", "os.clock", "redis.debug", "redis.breakpoint"}

LIST_NAMES = """local names = {}
for name, value in pairs(_G) do
  names[#names + 1] = {name, type(value)}
  if type(value) == 'table' and name ~= '_G' and name ~= 'server' then
    for field, member in pairs(value) do names[#names + 1] = {name .. '.' .. field, type(member)} end
  end
end
return names"""
SHOW = """local function text(v, depth)
  if type(v) == 'number' then return v ~= v and 'nan' or ('%.17g'):format(v) end
  if type(v) == 'string' then return '"' .. v .. '"' end
  if type(v) ~= 'table' or depth > 5 then return type(v) == 'boolean' and tostring(v) or type(v) end
  local parts = {}
  for k, x in pairs(v) do parts[#parts + 1] = text(k, depth + 1) .. '=' .. text(x, depth + 1) end
  return '#' .. #v .. '{' .. table.concat(parts, ',') .. '}'
end
local function show(...) return select('#', ...) .. text({...}, 0) end
math.randomseed(7)
"""
# Redis keeps the settings of cjson from one script to the next.
RESET = """cjson.encode_max_depth(1000) cjson.decode_max_depth(1000) cjson.encode_number_precision(14)
cjson.encode_invalid_numbers(false) cjson.decode_invalid_numbers(true) cjson.encode_keep_buffer(true)
cjson.encode_sparse_array(false, 2, 10)"""

SMALL = ["0", "1", "2", "3", "5", "-1", "-2", "-7", "8", "33", "255", "0.5", "1.5", "2.5", "-1.5", "'2'", "' 0x3 '"]
# The low 32 bits of these are small, so they are safe as counts.
WIDE = ["2^32", "2^32 + 2", "-2^32 + 1", "2^53", "2^63", "-2^63", "2^64", "1e100", "1/0", "-1/0", "0/0"]
LARGE = ["2^31", "2^31 - 1", "-2^31", "-2^31 - 1", "9999999999", "-9999999999", "1700000000123", "1e15", "2^52 + 1"]
FRACTIONS = ["0.1", "1/3", "-1e-7", "1e-320", "123456.789", "1e14 + 0.5", "-(0 * 1)", "99999999999999.9", "65536"]
NUMBERS = SMALL + WIDE + LARGE + FRACTIONS
STRINGS = [
    "''", "'a'", "'abc'", "'Hello, World'", r"'a\0b'", r"'\200\255\r\n\t\"\\/'", "'10'", "'1e2'", "'0x1p4'", "'inf'",
    "'nan'", "'-'", "'1 2'", "'0b11'", "'1LL'", "'zz'", "'-ff'", "'#'", "'on'", "'off'", "'null'", "('ab'):rep(60)",
    r"'5\0'", "'.5'", "'5.'", "'1e'", "'return 1'", r"'-ERR a\r\n'", "'get'",
]
TABLES = [
    "{}", "{1, 2, 3}", "{'x', nil, 'z'}", "{nil, nil, 3}", "{1, nil}", "{3, 1, 2, nil, 5, nil}", "{'b', 'a', 'c'}",
    "{[1] = 1, [2] = 2, [4] = 4}", "{a = 1, b = {2}, [1.5] = true}", "{[0] = 0, [-1] = 1, 1}", "{[2^40] = 1}",
    "{[2^40] = 1, [2] = 2}", "{[20] = 1}", "{err = 'E x'}", "{[1/0] = 1}", "{[true] = 1}",
    "setmetatable({1}, {__index = function() return 7 end, __len = function() return 9 end})",
    "setmetatable({}, {__tostring = function() return 'x' end, __call = function(_, a) return a end, __metatable = 1})",
]
FUNCTIONS = ["function(...) return ... end", "function() end", "function(a, b) return a > b end", "type", "error"]
THREADS = ["coroutine.create(function(...) coroutine.yield(...) end)"]
ANY = NUMBERS + STRINGS + TABLES + FUNCTIONS + THREADS + ["nil", "true", "false", "cjson.null"] * 4
PATTERN = [*"aab.()*+-?^$%[]", "%a", "%d+", "%S", "[^a]", "[a-c%d]", "(.)", "()", "%1", "%bab", "%f[%w]", "%z", r"\000"]
FORMAT = ["%", "%", "%", "%-", "%0", "%+", "%#", "% ", "%5", "%.3", "%10.20", "%100"]
LAYOUT = [*"bBhHiIlLTfdsxc<> !=", "i3", "I2", "i8", "I9", "i16", "i0", "c2", "Bc0", "!4", "!3", r"\000"]
JSON = [
    *"[]{}:,-+.e 01", r"\"a\"", r"\"\\u00e9\\n\"", r"\"\\ud83d\"", r"\"\\u0000\"", "null", "true", "1.5e3", "0x1f",
    "inf", "NaN", "Infinity", "1e999", "[1,null,3]", r"{\"a\":1,\"b\":[],\"c\":{}}", "12345678901234567890", r"\000",
]
MSGPACK = [0, 1, 2, 0x80, 0x81, 0x82, 0x91, 0x93, 0xA1, *range(0xC0, 0xE1), 0xFF, 0xFF, 0xC0, 0]

EXPRESSIONS = [
    "unpack({'x', nil, 'z'})", "#{cmsgpack.unpack(cmsgpack.pack(1, nil, 3))}", "('abc'):sub(2, 9999999999)",
    "bit.tohex(255, -2^31), bit.tohex(255, -100)", "unpack({}, -2^31, 2^31 - 1)", "unpack({}, 0, 2^31 - 1)",
    "struct.pack('i40', 1)", "struct.unpack('i40', '')", "struct.unpack('!4', 'a', -2)",
    "select('#', unpack({}, 1, 7990))", "unpack({}, 1, 8000)", "(function(...) return arg end)(1, nil, 3)",
    "_VERSION, math.pi, math.huge, cjson._NAME, cjson._VERSION, cmsgpack._NAME, cmsgpack._VERSION",
    "type(os.clock()), os.clock() <= os.clock(), type(gcinfo()), type(collectgarbage('count')), collectgarbage()",
    "collectgarbage('stop'), collectgarbage('restart'), collectgarbage('setpause', 200)", "collectgarbage('x')",
    "redis.breakpoint(), redis.debug('x')", "getmetatable(string), getmetatable('').__index == string",
    "rawget(_G, 'x'), rawget(math, 'pi'), type(next(bit)), string.gfind == string.gmatch", "x", "_G[1]",
    "rawset(string, 1, 1)", "table.insert(math, 1)", "setmetatable(cjson, {})", "setmetatable(getmetatable(''), {})",
    "rawset(getmetatable(_G), '__index', 1)", "loadstring(string.dump(function() end))", "loadstring('x x', '=name')",
    "pcall(loadstring('error(\"a\")'))", "pcall(error, 'a', 2)", "pcall(error, {})", "pcall(redis.call, 'get')",
    "xpcall(function() redis.call('incr') end, function(e) return e.err end)", "xpcall(error, error)",
    "load(coroutine.wrap(function() coroutine.yield('return ') coroutine.yield(4) end))()",
    "coroutine.wrap(function() return pcall(coroutine.yield, 1) end)()", "coroutine.running()",
    "coroutine.resume(coroutine.create(function() error({1}) end))", "redis.pcall('incrby', 'k', 'x')",
    "(function() local function f() return 1 + f() end return f() end)()",
    "(function() local function f() return (('a'):gsub('a', f)) end return f() end)()",
    "(function() local function f(n) return n == 0 and 0 or 1 + f(n - 1) end return f(15000) end)()",
    "#cjson.encode(cjson.decode(('['):rep(1000) .. (']'):rep(1000)))", "cjson.decode(('['):rep(1001))",
    "select('#', cmsgpack.unpack_limit(('a'):rep(7000), 7000))", "#(('a'):rep(3e5):gsub('a', 'bc'))",
    "(('a'):rep(190)):find(('a?'):rep(190))", r"cmsgpack.unpack('\207\255\255\255\255\255\255\255\255')",
    "redis.call('del', 'l'), redis.call('rpush', 'l', unpack({('a'):rep(7900):byte(1, -1)}))",
]
SORTS = ["", "'desc'", "'limit', 1, 2", "'get', '#', 'get', 'x'", "'by', 'w*'", "'alpha'", "'store', 'd'", "'limit'"]
SCRIPTS = [
    "goto a ::a::", "local goto = 1 return goto", "return 1LL", "return 0b11", "return 1i", "return 0x1p4", "return 1e",
    r"return '\x41\z  \u{41}\q\65\0651'", r"return '\256'", "return [[ [[ ]]", "return [[ [[ ]] ]]", "return 1;;", ";",
    "--[[ [[ ]] return 1", "return [==[\na]]\r\nb]==]", "return 1 // 2", "return 1 & 2", "return 1 ~= 2", "return 1 != 2",
    "local é = 1", "\ufeffreturn 1", "#x\nreturn 1", "#!lua\nerror('a')", "\x1bLua", "return 'a\nb'", "return 3 .. 4",
    "local f = type\n(1)", "while true do break return 1 end", "for i = 1, 2 do continue end", "local a = 1 a += 1",
    "return " + "(" * 150 + "1" + ")" * 150, "return " + "(" * 250 + "1" + ")" * 250, "local a " * 201, "return {}.a",
    "local n = 0 for i = '1', '3' do n = n + i end return n", "for i = 1, 0, 0 do return 1 end", "x = 1", "math.pi = 3",
    "getmetatable('').__index = nil", "local t = {} t[nil] = 1", "local t = {} t[0/0] = 1", "local a\nreturn a.b",
    "\n\nreturn redis.call('incr')", "local function f() error('a', 2) end\nf()", "error()", "error(1)", "error({})",
    "error({err = 'A b'})", "error('a', 0)", "assert(false)", "assert(nil, 'a')", "return ('a'):gmatch('(')()",
    "KEYS[1] = 1 return KEYS", "coroutine.yield()", "return table.unpack", "return math.log(8, 2)",
    "return ('a'):rep(2, ',')", "return xpcall(function(a) return a end, type, 1)",
    *(
        f"redis.call('del', 's', 'd') redis.call('sadd', 's', {members}) "
        f"return {{redis.pcall(unpack({{'{name}', 's', 'by', 'nosort', {options}}})), redis.call('lrange', 'd', 0, -1)}}"
        for members in ["'b', 'c', 'a', 10, 9", "10, 9, 100, -1"] for name in ["sort", "SORT_RO"] for options in SORTS
    ),
]


def literal(rng, parts, count):
    return "'" + "".join(rng.choices(parts, k=rng.randint(0, count))) + "'"


def key(rng):
    return rng.choice([
        rng.randint(1, 12), rng.randint(1, 12), rng.randint(-3, 99) / 2, f"'{rng.choice('abcdefgh')}'",
        f"'{rng.getrandbits(rng.choice([16, 160])):x}'",
    ])


def value(rng, depth=0):
    kind = rng.random()
    if kind < 0.5 or depth == 2:
        return rng.choice(ANY if rng.random() < 0.3 else [*SMALL, "nil", "false"])
    if kind < 0.6:
        tag = rng.choice(["ok", "err", "double", "big_number", "map", "set"])
        return f"{{{tag} = {rng.choice([value(rng, depth + 1), rng.choice(STRINGS)])}}}"
    share = rng.choice([0, 0.5, 1])
    fields = [(f"[{key(rng)}] = " if rng.random() < share else "") + value(rng, depth + 1) for _ in range(6)]
    return "{" + ", ".join(fields[: rng.randint(0, 6)]) + "}"


def usual_arguments(rng, name):
    """Arguments of the types that a function expects."""
    library, _, function = name.rpartition(".")
    numbers, text = rng.choices(rng.choice([NUMBERS, SMALL]), k=4), rng.choice(STRINGS)
    if function in ("find", "match", "gmatch", "gfind", "gsub"):
        replacement = [rng.choice([literal(rng, ["x", "%0", "%1", "%2", "%%", "%"], 2), *FUNCTIONS, "{a = 1}"])]
        start = [literal(rng, [*"aab1 ()", r"\000"], 8), literal(rng, PATTERN, 4)]
        return start + replacement * (function == "gsub") + [numbers[0], "true"]
    if function == "format":
        return [f"'{rng.choice(FORMAT)}{rng.choice('cdiouxXeEfgGqsaAp%')}'", rng.choice([numbers[0], text])]
    data = "'" + "".join(f"\\{byte}" for byte in rng.choices(MSGPACK, k=rng.randint(0, 20))) + "'"
    if library == "struct":
        return [literal(rng, LAYOUT, 3), *([data] if function == "unpack" else []), *numbers]
    if name in ("cjson.encode", "cmsgpack.pack"):
        return [value(rng)]
    if name == "cjson.decode":
        return [literal(rng, JSON, 3)]
    if library == "cmsgpack":
        return [data, *numbers]
    if library == "table" or name in ("unpack", "next", "rawget", "rawset", "pairs", "ipairs", "setmetatable"):
        second = {"concat": text, "setmetatable": rng.choice(TABLES)}.get(function, numbers[0])
        return [rng.choice(TABLES), rng.choice(FUNCTIONS) if "sort" in name or "each" in name else second, *numbers[1:]]
    if library == "coroutine" or name in ("pcall", "xpcall"):
        return [rng.choice(FUNCTIONS + THREADS), rng.choice(FUNCTIONS), *numbers]
    return numbers if library in ("math", "bit") or function in ("char", "select") else [text, *numbers]


def library_call(rng, name):
    arguments = [rng.choice(ANY) if rng.random() < 0.1 else usual for usual in usual_arguments(rng, name)]
    arguments = (arguments + [rng.choice(ANY)])[: rng.choice([0, 1, 2, 3, *[len(arguments)] * 6, 9])]
    if name in ("string.rep", "table.insert"):
        # Redis would allocate gigabytes or loop for minutes.
        arguments = [rng.choice(WIDE) if argument in LARGE + FRACTIONS else argument for argument in arguments]
    if name == "pcall":
        # Without a function, Redis calls a value of its own.
        arguments = arguments or ["nil"]
    if name == "redis.acl_check_cmd":
        # Trellis also checks the number of the command's arguments, as Redis 8 does.
        arguments = [*arguments, "'k'", "'k'"][:2]
    if name == "load":
        # The reader `type` would never end.
        arguments = [rng.choice([*FUNCTIONS[:3], "error", "1"]), rng.choice(STRINGS)][: len(arguments)]
    call = f"{name}({', '.join(['first', *arguments[1:]][: len(arguments)])})"
    if name in ("string.gmatch", "string.gfind"):
        call = f"(function(f) return {{f()}}, {{f()}}, {{f()}} end)({call})"
    after = {
        "math.randomseed": "math.random()",
        "cjson": "show(pcall(cjson.encode, {1234.5678, {[30] = 1}})), show(pcall(cjson.encode, {1/0, 0/0})), "
        f"show(pcall(cjson.decode, {literal(rng, JSON, 2)}))",
    }.get("cjson" if name.startswith("cjson.") and "_" in name else name, "first")
    return (
        f"{SHOW}local first = {arguments[0] if arguments else 'nil'} "
        f"local result = show(pcall(function() return {call} end)) .. show({after}) {RESET} return result"
    )


def table_program(rng):
    """Makes holes in a table, whose length then depends on how the table was built."""
    items = ", ".join(rng.choices(["1", "2", "nil"], k=rng.randint(1, 9)))
    start = rng.choice([
        f"{{{items}}}", f"(function(...) return {{...}} end)({items})", f"{{0, select(1, {items})}}", "ARGV",
        f"cjson.decode('[{items.replace('nil', 'null')}]')", f"cmsgpack.unpack(cmsgpack.pack({{{items}}}))",
        f"redis.setresp({rng.choice([2, 3])}) or redis.call('mget', {items.replace('nil', '3')})",
    ])
    steps = [
        rng.choice([
            f"t[{key(rng)}] = 1", f"t[{key(rng)}] = nil", f"t[{rng.randint(1, 6)}] = nil", "t[#t + 1] = 2",
            "table.insert(t, 3)", f"table.insert(t, {rng.randint(-1, 9)}, 4)", "table.remove(t)", "table.remove(t, 1)",
        ])
        for _ in range(rng.randrange(9))
    ]
    results = "t, table.getn(t), table.maxn(t), select('#', unpack(t)), pcall(table.concat, t)"
    return f"{SHOW}redis.call('mset', 1, 'a', 2, 'b') local t = {start} {' '.join(steps)} return show({results})"


def other_program(rng):
    a, b = rng.choices(rng.choice([NUMBERS, NUMBERS, ANY]), k=2)
    operator = rng.choice(["+", "-", "*", "/", "%", "%", "^", "..", "<", "<=", "=="])
    ranks = ", ".join(f"{{{rng.randrange(4)}, {n}}}" for n in range(rng.randrange(40)))
    return rng.choice([
        f"{SHOW}local a, b = {a}, {b} return show(pcall(function() return a {operator} b, ({a}) {operator} ({b}) end))",
        f"{SHOW}local t = {{{ranks}}} table.sort(t, function(a, b) return a[1] < b[1] end) return show(t)",
        f"redis.setresp({rng.choice([2, 3])}) return {value(rng)}",
        f"return redis.call('echo', {a})",
    ])


def read_raw(connection):
    line = connection.file.readline()
    if not line:
        raise ConnectionError("the server closed the connection")
    kind = line[:1]
    if kind in b"$=" and int(line[1:]) >= 0:
        return line + connection.file.read(int(line[1:]) + 2)
    count = int(line[1:]) * (2 if kind == b"%" else 1) if kind in b"*%~" else 0
    return line + b"".join(read_raw(connection) for _ in range(count))


def normalize(reply):
    """Removes addresses, and details of error messages."""
    reply = re.sub(rb"(\w+:\d+: )?bad argument #\d+ to '[^']*'", b"bad argument", reply)
    reply = reply.replace(b"got no value", b"got nil")
    # Redis prints the length of the input as the limit.
    reply = re.sub(rb"(Invalid request to unpack|Start offset) [^.]*", rb"\1", reply)
    if reply.startswith(b"-") or b"invalid option" in reply:
        reply = reply.decode(errors="replace").encode()
    reply = re.sub(rb"(table|function|thread|userdata): (0x[0-9a-f]+|\(nil\))", rb"\1", reply)
    return re.sub(rb"^\$\d+", b"$", reply)


def list_functions(ours, theirs):
    here, there = ({name.decode(): kind for name, kind in each.ask("EVAL", LIST_NAMES, 0)} for each in (ours, theirs))
    assert there.keys() - here.keys() == ONLY_IN_REDIS, there.keys() - here.keys()
    assert here.keys() - there.keys() == ONLY_IN_TRELLIS, here.keys() - there.keys()
    return sorted(name for name, kind in here.items() if kind == b"function" and name not in NOT_CALLED)


def cases(rng, functions, count):
    for source in EXPRESSIONS:
        yield "corpus", f"{SHOW}return show(pcall(function() return {source} end))"
    for source in SCRIPTS:
        yield "corpus", source
    for _ in range(count):
        yield from ((name, library_call(rng, name)) for name in functions)
        yield from (("tables", table_program(rng)) for _ in range(10))
        yield from (("other", other_program(rng)) for _ in range(20))


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--calls", type=int, default=200, help="random calls of each function")
    options = parser.parse_args()
    rng, differences, total = random.Random(options.seed), collections.Counter(), 0
    with redis_server(os.environ.get("REDIS_SERVER", "redis-server")) as redis, cluster(1) as (node,):
        resp2, resp3 = ([Connection(server.host, server.port, 60) for server in (node, redis)] for _ in range(2))
        for connection in resp3:
            connection.send(command("HELLO", 3))
            read_raw(connection)
        functions = list_functions(*resp2)
        for group, source in cases(rng, functions, options.calls):
            pair, total = rng.choice([resp2, resp3]), total + 1
            request = command("EVAL", source, 0, *range(rng.randrange(8)))
            for connection in pair:
                connection.send(request)
            ours, theirs = (normalize(read_raw(connection)) for connection in pair)
            if ours != theirs:
                differences[group] += 1
                if differences[group] <= 3 or group == "corpus":
                    source = source.replace(SHOW, "").replace(RESET, "")
                    print(f"{source:.500}\n  Trellis: {ours!r:.400}\n  Redis:   {theirs!r:.400}")
    print(f"{total} scripts, {len(functions)} functions, {differences.total()} differences", *differences.items())
    return bool(differences)


if __name__ == "__main__":
    sys.exit(main())
