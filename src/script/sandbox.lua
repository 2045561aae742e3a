-- Builds the read-only environment of scripts, and returns the table behind it, which receives KEYS and ARGV.
--
-- Limits are checked between Lua instructions. A built-in function that could loop or recurse without executing any
-- gets a wrapper here.

local version, null = ...
local fail, is_stopped, next_match = internal.fail, internal.is_stopped, internal.next_match
local type, select, pcall, pairs, tostring = type, select, pcall, pairs, tostring
local insert, sort, rep = table.insert, table.sort, string.rep

local function pick(from, names)
  local picked = {}
  names:gsub("%S+", function(name) picked[name] = from[name] end)
  return picked
end

-- Maps each read-only proxy to its contents.
local contents = {}

local READ_ONLY = "Attempt to modify a readonly table"

local function refuse_write()
  fail(READ_ONLY)
end

local function read_only(t)
  local proxy = setmetatable({}, { __index = t, __newindex = refuse_write, __metatable = false })
  contents[proxy] = t
  return proxy
end

local globals = pick(_G, "_VERSION assert error gcinfo getmetatable ipairs next rawequal select tonumber type unpack")
globals.loadstring = internal.loadstring

for name, write in pairs(pick(_G, "rawset setmetatable")) do
  globals[name] = function(t, ...)
    if contents[t] then error(READ_ONLY, 0) end
    return write(t, ...)
  end
end

function globals.rawget(t, key)
  return rawget(contents[t] or t, key)
end

local function next_in_proxy(proxy, key)
  return next(contents[proxy], key)
end

function globals.pairs(t)
  if contents[t] then return next_in_proxy, t, nil end
  return pairs(t)
end

function globals.tostring(...)
  return tostring(...)
end

function globals.load(read)
  local parts = {}
  for part in read do
    if part == "" then break end
    insert(parts, part)
  end
  return internal.loadstring(table.concat(parts))
end

function globals.collectgarbage(option)
  if is_stopped() then return 0 end
  if option == nil or option == "collect" or option == "count" or option == "step" then
    return collectgarbage(option)
  end
  return 0
end

-- As in Redis, pcall returns the text of a command's error.
local function unwrap_error(ok, ...)
  if not ok and type((...)) == "table" and type((...).err) == "string" then return false, (...).err end
  return ok, ...
end

function globals.pcall(...)
  return unwrap_error(pcall(...))
end

-- The handler of an error from a limit check would run with the checks suspended.
function globals.xpcall(body, handler)
  return xpcall(body, function(problem)
    if not is_stopped() then return handler(problem) end
  end)
end

for name, create in pairs(pick(coroutine, "create wrap")) do
  coroutine[name] = function(body)
    if type(body) ~= "function" then fail("bad argument #1 to '" .. name .. "' (Lua function expected)") end
    return create(function(...) return body(...) end)
  end
end

function table.insert(t, ...)
  if contents[t] then error(READ_ONLY, 0) end
  if select("#", ...) == 2 then
    local position = tonumber((...)) or 0
    if not (position >= 0 and position < 2 ^ 31) then fail("bad argument #2 to 'insert' (position out of bounds)") end
    -- The length of a sparse table can exceed what fits in memory.
    if type(t) == "table" and #t - position > 2 ^ 25 then internal.out_of_memory() end
  end
  return insert(t, ...)
end

local function less(a, b)
  return a < b
end

function table.sort(t, compare)
  return sort(t, compare and function(a, b) return compare(a, b) end or less)
end

function string.rep(text, count)
  if #tostring(text) * (tonumber(count) or 0) >= 2 ^ 30 then internal.out_of_memory() end
  return rep(text, count)
end

function string.gmatch(text, pattern)
  local from = 1
  local function advance(position, ...)
    from = position or from
    return ...
  end
  return function() return advance(next_match(text, pattern, from)) end
end

string.gfind, string.dump, math.mod, cjson.null = string.gmatch, nil, math.fmod, null

local major, minor, patch = version:match("(%d+)%.(%d+)%.(%d+)")
redis.REDIS_VERSION, redis.REDIS_VERSION_NUM = version, major * 65536 + minor * 256 + patch
redis.LOG_DEBUG, redis.LOG_VERBOSE, redis.LOG_NOTICE, redis.LOG_WARNING = 0, 1, 2, 3
redis.REPL_NONE, redis.REPL_AOF, redis.REPL_SLAVE, redis.REPL_REPLICA, redis.REPL_ALL = 0, 1, 2, 2, 3

for name, library in pairs(pick(_G, "bit cjson cmsgpack coroutine math os redis string struct")) do
  globals[name] = read_only(library)
end
globals.table = read_only(pick(table, "concat foreach foreachi getn insert maxn remove sort"))
globals.server = globals.redis
globals._G = read_only(globals)
getmetatable("").__metatable = read_only({ __index = globals.string })

-- Functions compiled from now on get this environment.
setfenv(0, globals._G)

return setmetatable(globals, {
  __index = function(_, name)
    fail("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'")
  end,
})
