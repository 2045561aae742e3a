-- Makes the globals and libraries read-only, and returns the table of globals, which receives KEYS and ARGV.

local version, null = ...
local check_limits, missing_global, read_only = internal.check_limits, internal.missing_global, internal.read_only
local collect, concat = collectgarbage, table.concat

for _, name in ipairs({ "dofile", "getfenv", "internal", "loadfile", "newproxy", "print", "setfenv" }) do
  _G[name] = nil
end

local function read_all(read)
  local parts = {}
  for part in read do
    if part == "" then break end
    if type(part) ~= "string" and type(part) ~= "number" then error("reader function must return a string", 0) end
    parts[#parts + 1] = part
  end
  return concat(parts)
end

-- No script code runs while the parser does.
function load(read, name)
  if type(read) ~= "function" then
    error("bad argument #1 to 'load' (function expected, got " .. type(read) .. ")", 2)
  end
  local ok, source = pcall(read_all, read)
  if not ok then return nil, source end
  return loadstring(source, name == nil and "=(load)" or name)
end

-- The collector's settings would outlast the script, so these options only return their usual results.
local IGNORED = { stop = 0, restart = 0, setpause = 200, setstepmul = 200 }

function collectgarbage(option, size)
  check_limits()
  -- Lua reads the option only up to a null byte.
  if type(option) == "string" then option = option:match("^%Z*") end
  return IGNORED[option] or collect(option, size)
end

string.gfind = string.gmatch
cjson.null, cjson._NAME, cjson._VERSION = null, "cjson", "2.1.0"
cmsgpack._NAME, cmsgpack._VERSION = "cmsgpack", "lua-cmsgpack 0.4.0"

local major, minor, patch = version:match("(%d+)%.(%d+)%.(%d+)")
redis.REDIS_VERSION, redis.REDIS_VERSION_NUM = version, major * 65536 + minor * 256 + patch
redis.LOG_DEBUG, redis.LOG_VERBOSE, redis.LOG_NOTICE, redis.LOG_WARNING = 0, 1, 2, 3
redis.REPL_NONE, redis.REPL_AOF, redis.REPL_SLAVE, redis.REPL_REPLICA, redis.REPL_ALL = 0, 1, 2, 2, 3
server = redis

read_only(getmetatable(""))
setmetatable(_G, read_only({ __index = missing_global }))
-- This includes _G itself.
for _, value in pairs(_G) do
  if type(value) == "table" then read_only(value) end
end

return _G
