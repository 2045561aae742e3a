-- Returns a function that finds a library's callback. It runs the library's top level on first use.
--
-- Every call starts with the library's state as the top level left it, so that a result depends neither on the
-- interpreter nor on runs that were undone. Upvalues are reset. A library whose tables were changed is loaded again.

local internal = ...
local next, type = next, type

-- While a library loads, its only global is a small part of `redis`. Afterwards it sees those of scripts.
local strict, api = getmetatable(_G), { register_function = internal.register_function }
for name in ("log LOG_DEBUG LOG_VERBOSE LOG_NOTICE LOG_WARNING REDIS_VERSION REDIS_VERSION_NUM"):gmatch("%S+") do
  api[name] = redis[name]
end
internal.read_only(setmetatable(api, strict))
local all_globals, loading_globals = _G, setmetatable({ redis = api, server = api }, strict)
local lookup = {}
local environment = internal.read_only(setmetatable({}, lookup))

-- Watches the tables that a callback can reach, and lists its upvalues as triples of closure, index and value.
local function snapshot(callback)
  local upvalues, length, queue, seen = {}, 0, { callback }, { [callback] = true }
  local function reach(value)
    if (type(value) == "table" or type(value) == "function") and not seen[value] then
      seen[value], queue[#queue + 1] = true, value
    end
  end
  for _, object in ipairs(queue) do
    if type(object) == "table" then
      internal.watch(object)
      for key, value in next, object do
        reach(key)
        reach(value)
      end
    else
      for index = 1, math.huge do
        local exists, value = internal.upvalue(object, index)
        if not exists then break end
        upvalues[length + 1], upvalues[length + 2], upvalues[length + 3] = object, index, value
        length = length + 3
        reach(value)
      end
    end
  end
  return upvalues
end

-- By SHA-1. An instance maps each name to its callback, and each callback to its snapshot.
local chunks, instances = {}, {}
local last_sha, last_upvalues = "", {}

-- A limit can interrupt this at any instruction. Without a name, it only loads the library.
return function(sha, name)
  if internal.has_changed_table() then instances[last_sha] = nil end
  internal.reset(last_upvalues)
  local instance = name and instances[sha]
  if not instance then
    chunks[sha] = chunks[sha] or internal.compile(environment)
    lookup.__index = loading_globals
    instance = internal.run_top_level(chunks[sha])
    instances[sha] = instance
  end
  local callback = instance[name]
  if callback then
    instance[callback] = instance[callback] or snapshot(callback)
    last_sha, last_upvalues, lookup.__index = sha, instance[callback], all_globals
  end
  return callback
end
