"""Scripts: commands, conversions and errors, and random input for the parsers of the Lua libraries."""

import hashlib
import json

# Prints any values, with tables in sorted order. Argument errors differ in how they name the function.
SHOW = (
    "local function text(v) if type(v) == 'userdata' or v ~= v then return type(v) end "
    "if type(v) ~= 'table' then return type(v) .. ':' .. tostring(v) end "
    "local parts = {} for k, x in pairs(v) do parts[#parts + 1] = text(k) .. '=' .. text(x) end "
    "table.sort(parts) return '{' .. table.concat(parts, ',') .. '}' end "
    "local function show(ok, ...) return ok and text({...}) or (...):gsub('^user_script:1: ', ''):gsub(\"to '.-'\", '') end "
)
SCALARS = [
    "nil", "true", "false", "0", "-33", "200", "-200", "70000", "2^32", "-2^40", "3.7", "-0.5", "1/3", "1e15", "1e100",
    "''", "'a b'", r"'\0\1\n/\"\127\255'", "('x'):rep(300)", "cjson.null", "{}",
]
STATEMENTS = [
    r"""--[[ ' ]] return {'\.\x41\\.\'', [=[\.]]']=], "'\%\65"} -- '""",
    "return {KEYS, ARGV}", "x = 1", "return x", "redis.call = nil", "rawset(_G, 'x', 1)", "setmetatable(_G, {})",
    "error('text')", "error({err = 'CODE text'})", "error({})", "error()", "return (", "return io", "redis.call()",
    "redis.call('nothing')", "redis.call('get')", "redis.call('get', {})", "redis.call('multi')", "redis.setresp(4)",
    "redis.call('eval', '', 0)", "return {pcall(redis.call, 'get')}", "return redis.error_reply('one')",
    "return redis.error_reply('-TWO words')", "return redis.status_reply(1)", "return redis.sha1hex(ARGV[1])",
    "return {redis.replicate_commands(), redis.set_repl(redis.REPL_ALL)}", "redis.log(9, 'x')", "redis.log(0, 'x')",
    "return redis.acl_check_cmd('get', KEYS[1])", "return #redis.call('time')", "return loadstring('return ARGV')()",
    "math.randomseed(ARGV[1]) return {math.random(1000), math.random(-5, 5), tostring(math.random())}",
    "return {bit.tohex(bit.bxor(ARGV[1], -1)), bit.rshift(-1, ARGV[1]), math.mod(7, 3), table.getn(ARGV)}",
    "return string.format('%d %5.2f %s %x', ARGV[1] / 3, ARGV[1], 1700000000123, 2^40)",
    "return coroutine.wrap(function() coroutine.yield(redis.call('type', KEYS[1])) end)()",
    "return {verbatim_string = {format = 'txt', string = 'a'}}", "local a = 1\nredis.call('get')\n",
    "local t = {3, 1} table.insert(t, 2, 7) table.sort(t) return t", "return {xpcall(error, type)}",
    "#!lua\nreturn 1", "#!lua flags=no-writes\nredis.call('del', KEYS[1])", "#!lua flags=x\n", "#!js\n", "#!lua",
    "redis.call('select', 3) return redis.call('incr', KEYS[1])", "redis.call('del', KEYS[1]) error('after')",
]
PATTERN_PARTS = [*"aab.()*+-?^$%[]", "%a", "%d+", "%S", "[^a]", "[a-c%d]", "(.)", "(%w*)", "()", "%1", "%b()", "%f[%w]", ".-"]
FORMAT_PARTS = [*"bBhHiIlLTfdsxc<> !?", "i3", "I2", "c2", "Bc0", "!4", "!3", "i40"]
JSON_PARTS = [*'[]{}:,"\\-.e ', "", "\\u00e9", "\\ud83d", "null", "1"]


def joined(rng, parts, count):
    return "".join(rng.choices(parts, k=rng.randint(0, count)))


def value(rng):
    if rng.random() < 0.6:
        return rng.choice(SCALARS)
    if rng.random() < 0.5:
        return "{" + ", ".join(value(rng) for _ in range(rng.randrange(4))) + "}"
    if rng.random() < 0.2:
        return f"{{{rng.choice(['map', 'set'])} = {{a = {value(rng)}}}}}"
    return f"{{{rng.choice(['ok', 'double', 'a', '[3]', '[20]', '[1.5]', '[true]'])} = {value(rng)}}}"


def library_call(rng):
    text, pattern, number = joined(rng, "aab1 ()", 9), joined(rng, PATTERN_PARTS, 4), rng.randint(-3, 9)
    layout = joined(rng, FORMAT_PARTS, 4)
    data = bytes(rng.choice([rng.randrange(256), rng.randrange(4), 0x92, 0x81, 0xA1]) for _ in range(rng.randrange(16)))
    document = list(json.dumps(rng.sample([-1.5e-7, 12, "a\n\U0001f600", None, True, [], {"k": [1], "l": {}}], 2)))
    if rng.random() < 0.7:
        document[rng.randrange(len(document))] = rng.choice(JSON_PARTS)
    call, *args = rng.choice([
        [f"string.{rng.choice(['find', 'match'])}, unpack(ARGV)", text, pattern, number],
        ["string.gsub, unpack(ARGV)", text, pattern, joined(rng, ["x", "%0", "%1", "%2", "%%"], 2), number],
        [f"string.gsub, ARGV[1], ARGV[2], {rng.choice(['string.upper', '{a = 1, b = true}'])}", text, pattern],
        ["function(t) for a, b in ARGV[1]:gmatch(ARGV[2]) do t[#t + 1] = {a, b} end return t end, {}", text, pattern],
        ["cjson.decode, ARGV[1]", "".join(document)],
        [f"{rng.choice(['cjson.encode', 'cmsgpack.pack'])}, {value(rng).replace('nil', '1')}"],
        [f"cmsgpack.{rng.choice(['unpack', 'unpack_one'])}, ARGV[1]", data],
        ["struct.pack, unpack(ARGV)", layout, *(rng.randint(-300, 70000) for _ in range(8))],
        [f"struct.{rng.choice(['unpack', 'size'])}, unpack(ARGV)", layout, data],
    ])
    return ["EVAL", f"{SHOW}return show(pcall({call}))", 0, *args]


def command(rng, key):
    a, b, word = key("text"), key("text"), rng.choice(["1", "20", "word"])
    return rng.choice([
        ["SET", a, word], ["GET", a], ["INCR", a], ["APPEND", a, word], ["DEL", a, b], ["EXISTS", a, b], ["MGET", a, b],
        ["MSET", a, word, b, 2], ["MSETNX", a, word, b, 2], ["RENAME", a, b], ["COPY", a, b], ["BITOP", "OR", a, a, b],
        ["LCS", a, b, "LEN"], ["MOVE", a, 3], ["PING"], ["ECHO", word], ["PUBLISH", "channel", word],
        ["HSET", key("record"), "f", word], ["HGETALL", key("record")], ["RPUSH", key("list"), word],
        ["BLPOP", key("list"), 0], ["RPOPLPUSH", key("list"), key("list")], ["ZINCRBY", key("zset"), 1.5, word],
    ])


def generate(rng, key):
    if rng.random() < 0.5:
        return library_call(rng)
    version, form = f"redis.setresp({rng.choice([2, 2, 3])})", rng.choice(["", "", "", "_RO"])
    keys, source = rng.choice([[0], [1, key("text")]]), rng.choice(STATEMENTS)
    sha = hashlib.sha1(source.encode()).hexdigest()
    return rng.choice([
        *[[f"EVAL{form}", f"{version} return redis.{call}(unpack(ARGV))", *keys, *command(rng, key)] for call in ["call", "pcall"]],
        ["EVAL", f"{version} return {value(rng)}", 0],
        ["EVAL", f"return redis.call('echo', {rng.choice(SCALARS)})", 0],
        [f"EVAL{form}", source, 1, key("text"), rng.randrange(30)],
        [f"EVALSHA{form}", sha, 1, key("text"), rng.randrange(30)],
        rng.choice([["SCRIPT", "LOAD", source], ["SCRIPT", "EXISTS", sha, "x"], ["SCRIPT", rng.choice(["FLUSH", "KILL"])]]),
    ])


def accepts(args):
    """A mutated key of a script could be outside the sequence's keyspace, so only SCRIPT is mutated."""
    return args[0] == b"SCRIPT" and b"LOAD" not in args
