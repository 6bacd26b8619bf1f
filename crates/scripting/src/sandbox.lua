-- Builds what scripts see, once per engine: globals that no script can change. Receives our functions of other languages.
local native = ...

local type, error, select, tostring, concat = type, error, select, tostring, table.concat
local getmetatable, setmetatable, tonumber, gsub = getmetatable, setmetatable, tonumber, string.gsub
local unprotected_pcall, unprotected_xpcall = pcall, xpcall
local resume, collect, unpack_all = coroutine.resume, collectgarbage, unpack
local caught, compile, record_error, is_stopped = native.caught, native.compile, native.record_error, native.is_stopped
local views, wrap_to_int = native.views, native.to_int

local function refuse_write()
    error("Attempt to modify a readonly table", 2)
end

-- An empty table that reads like `contents`. Each function that writes past metatables (rawset, table.insert) must refuse it.
local function readonly(contents)
    local view = setmetatable({}, { __index = contents, __newindex = refuse_write, __metatable = false })
    views[view] = contents
    return view
end

-- Raises the error that `action`, a function of Lua called `name`, has for these arguments, at the place of the script's call.
local function refuse_arguments(name, action, ...)
    local _, problem = unprotected_pcall(action, ...)
    error(gsub(problem, "'%?'", "'" .. name .. "'"), 3)
end

-- Returns the 32-bit integer that Lua's functions make of an argument, or nil if it is no number. Ranges are checked on this
-- integer, and only this integer is passed on.
local function to_int(value)
    value = tonumber(value)
    if value and not (value > -2^31 and value < 2^31 and value % 1 == 0) then
        return wrap_to_int(value)
    end
    return value
end

local function copy(source)
    local target = {}
    for name, value in pairs(source) do
        target[name] = value
    end
    return target
end

-- Errors of functions in Rust travel as userdata, which scripts never see.
local function lift(problem)
    if type(problem) == "userdata" then
        return caught(problem)
    end
    return problem
end

-- As in Redis 7, pcall gives the text of an error that is a table with `err`.
local function settle(ok, ...)
    if ok then
        return true, ...
    end
    local problem = lift((...))
    if type(problem) == "table" then
        local line = problem.err
        if type(line) == "string" or type(line) == "number" then
            problem = line
        end
    end
    return false, problem
end

local function settle_resumed(ok, ...)
    if ok then
        return true, ...
    end
    return false, lift((...))
end

local globals = native.raw_access
for _, name in ipairs({
    "assert", "error", "gcinfo", "getmetatable", "ipairs", "next", "rawequal", "select",
    "setmetatable", "tonumber", "tostring", "type", "_VERSION",
}) do
    globals[name] = _G[name]
end

function globals.pcall(...)
    return settle(unprotected_pcall(...))
end

function globals.xpcall(...)
    if select("#", ...) < 2 then
        refuse_arguments("xpcall", unprotected_xpcall, ...)
    end
    local action, handler = ...
    return unprotected_xpcall(action, function(problem)
        -- A script that is stopped gets here within the hook, where nothing could stop its handler.
        if is_stopped() then
            return problem
        end
        return handler(lift(problem))
    end)
end

-- Lua 5.1 counts the results in 32 bits, which overflow (CVE-2025-46817).
function globals.unpack(...)
    local list, first, last = ...
    if type(list) ~= "table" then
        refuse_arguments("unpack", unpack_all, ...)
    end
    if first == nil and last == nil and #list < 8000 then
        return unpack_all(list)
    end
    first, last = first == nil and 1 or to_int(first), last == nil and #list or to_int(last)
    if not (first and last) then
        refuse_arguments("unpack", unpack_all, ...)
    end
    -- The stack holds 8,000 values, three of which are the arguments.
    if last - first >= 7997 then
        error("too many results to unpack", 2)
    end
    return unpack_all(list, first, last)
end

globals.loadstring = compile

function globals.load(read, name)
    if type(read) ~= "function" then
        local found = read == nil and "nil" or type(read)
        error("bad argument #1 to 'load' (function expected, got " .. found .. ")", 2)
    end
    local pieces = {}
    while true do
        local ok, piece = globals.pcall(read)
        if not ok then
            return nil, piece
        end
        if piece == nil or piece == "" then
            return compile(concat(pieces), name or "=(load)")
        end
        if type(piece) ~= "string" then
            return nil, "reader function must return a string"
        end
        pieces[#pieces + 1] = piece
    end
end

-- The settings of the collector outlive a script, so it can only ask and collect.
local ignored_options = { stop = 0, restart = 0, setpause = 200, setstepmul = 200 }
function globals.collectgarbage(option)
    if option == nil or option == "collect" or option == "count" or option == "step" then
        return collect(option or "collect")
    end
    if not ignored_options[option] then
        error("bad argument #1 to 'collectgarbage' (invalid option '" .. tostring(option) .. "')", 2)
    end
    return ignored_options[option]
end

local coroutines = copy(coroutine)
function coroutines.resume(...)
    if type((...)) ~= "thread" then
        refuse_arguments("resume", resume, ...)
    end
    return settle_resumed(resume(...))
end

local maths = copy(math)
maths.random, maths.randomseed = native.random, native.randomseed

-- Methods of strings come from the real table, which scripts cannot reach.
local strings = getmetatable("")
strings.__index = copy(string)
for name, search in pairs(native.patterns) do
    strings.__index[name] = search
end

globals.coroutine = readonly(coroutines)
globals.math = readonly(maths)
globals.string = readonly(strings.__index)
strings.__metatable = readonly({ __index = globals.string })

-- Lua 5.1 moves elements down to any position, one by one: 2^31 of them if it is asked to.
local tables = copy(table)
local insert = table.insert
function tables.insert(...)
    local count, list, position, value = select("#", ...), ...
    if type(list) ~= "table" then
        refuse_arguments("insert", insert, ...)
    end
    if views[list] then
        error("Attempt to modify a readonly table", 0)
    end
    if count == 2 then
        return insert(...)
    end
    position = to_int(position)
    if count ~= 3 or not position then
        refuse_arguments("insert", insert, ...)
    end
    if position < -1000 then
        error("bad argument #2 to 'insert' (position out of bounds)", 2)
    end
    return insert(list, position, value)
end

-- Comparing long lists without a function may take hours, and nothing can interrupt it.
local sort = table.sort
local function is_less(a, b)
    return a < b
end
function tables.sort(...)
    local list, is_before = ...
    if type(list) ~= "table" or (is_before ~= nil and type(is_before) ~= "function") then
        refuse_arguments("sort", sort, ...)
    end
    if is_before ~= nil or #list <= 100 then
        return sort(list, is_before)
    end
    local ok, problem = unprotected_pcall(sort, list, is_less)
    if not ok then
        -- The script sees the error without our place in it.
        error(type(problem) == "string" and problem:gsub("^sandbox:%d+: ", "") or problem, 0)
    end
end

globals.table = readonly(tables)
globals.os = readonly({ clock = os.clock })
for name, contents in pairs(native.libraries) do
    globals[name] = readonly(contents)
end
globals.server = globals.redis
globals._G = readonly(globals)

setmetatable(globals, {
    __index = function(_, name)
        error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
    end,
})

-- Stays empty, so that each assignment to a global is refused.
local environment = setmetatable({}, { __index = globals, __newindex = refuse_write, __metatable = false })

local scripts = {}

local function run(index, keys, args)
    globals.KEYS, globals.ARGV = keys, args
    local ok, value = unprotected_xpcall(scripts[index], record_error)
    globals.KEYS, globals.ARGV = false, false
    return ok, value
end

return environment, scripts, run
